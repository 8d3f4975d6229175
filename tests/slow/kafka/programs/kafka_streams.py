"""Kafka Streams with a join and a window restores its counts, and deletes what it has read."""

import json
import os
import random
import shutil
import subprocess
import time
from collections import Counter
from pathlib import Path

from harness import (
    BROKERS,
    HERE,
    Client,
    Reader,
    clean,
    java,
    java_login,
    librdkafka_login,
    new_token,
    order,
    running,
    say,
    through_faults,
    wait,
)

KINDS = {f"word{it}": f"kind{it % 3}" for it in range(20)}
CHANGELOG = "wordcount-app-totals-changelog"
MINUTE_MS = 60_000
MINUTES = [(int(time.time()) // 60 - it) * MINUTE_MS for it in (3, 2)]
SEGMENT_BYTES = 4 << 20
# The nine writes before the restore send 54 MiB through the first repartition topic: more than six
# segments for each of its two partitions.
LINES, PADDING_BYTES = 200, 16 << 10

# The application has no right `control`.
TOKEN = new_token("wordcount", "--append --read --cursors")
client = Client(librdkafka_login(TOKEN))
joined, counts, totals = (Reader(client, it) for it in ["joined", "counts", "totals"])
expected: Counter[str] = Counter()
expected_totals: Counter[str] = Counter()


def write() -> None:
    for minute in MINUTES:
        words = random.choices(list(KINDS), k=LINES)
        lines = [f"{it} {random.randbytes(PADDING_BYTES // 2).hex()}".encode() for it in words]
        client.send("lines", [(str(at), it) for at, it in enumerate(lines)], minute)
        expected.update(f"{KINDS[it]} {minute}" for it in words)
        expected_totals.update(words)


def check_join() -> None:
    wait(f"{expected.total()} words are joined", lambda: len(joined.read()) >= expected.total())


def check(reader: Reader, wanted: Counter[str]) -> None:
    def found() -> Counter[str]:
        return Counter({key: int(value or 0) for key, value in reader.read()})

    wait(f"all words are in {reader.topic}", lambda: found().total() >= wanted.total())
    assert found() == wanted, (found(), wanted)


def check_counts() -> None:
    check(counts, expected)
    check(totals, expected_totals)


def repartition_sizes() -> list[int]:
    """Of every copy, as Kafka's own tool reports them."""
    flags = ["--describe", "--bootstrap-server", BROKERS, "--command-config", "status.properties"]
    jars = Path(os.environ["KAFKA_JARS"])
    tool = java("org.apache.kafka.tools.LogDirsCommand", *flags, jars=jars)
    brokers = json.loads(subprocess.check_output(tool).splitlines()[-1])["brokers"]
    copies = [it for broker in brokers for it in broker["logDirs"][0]["partitions"]]
    lines = [it["size"] for it in copies if it["partition"].startswith("lines-")]
    assert len(lines) == 6 and min(lines) > 4 * SEGMENT_BYTES, lines
    return [it["size"] for it in copies if "-repartition-" in it["partition"]]


def check_repartition_topics() -> None:
    def are_emptied() -> bool:
        topics = client.admin.list_topics(timeout=30).topics
        own = [it for it in topics if it.endswith("-repartition")]
        assert len(own) == 2 and all(len(it) > 64 for it in own if "STATE-STORE" in it), own
        partitions = [it for topic in own for it in client.partitions(topic)]
        offsets = [counts.consumer.get_watermark_offsets(it, 30) for it in partitions]
        return all(start == end for start, end in offsets)

    wait("the repartition topics are emptied", are_emptied)
    Path("status.properties").write_text(java_login(new_token("sizes", "--status")))
    sizes: list[int] = []

    def are_small() -> bool:
        sizes[:] = repartition_sizes()
        return max(sizes) < 4 * SEGMENT_BYTES

    wait("they are below four segments", are_small)
    say(f"their largest copy has {max(sizes)} bytes")


def main() -> None:
    global client, counts, totals
    for topic in ["lines", "joined", "counts", "totals"]:
        client.create(topic, 2)
    client.create("kinds", 2, {"cleanup.policy": "compact"})
    # A join needs the partitions that Java's clients choose.
    table = Client({**librdkafka_login(TOKEN), "partitioner": "murmur2_random"})
    table.send("kinds", [(word, it.encode()) for word, it in KINDS.items()], MINUTES[0] - 1)
    settings = f"bootstrap.servers={BROKERS}\nstate.dir=state\n{java_login(TOKEN)}"
    Path("streams.properties").write_text(settings)
    application = java(str(HERE / "WordCount.java"), "streams.properties")
    with running("streams", application):
        through_faults(write, check_join)
        check_counts()
    shutil.rmtree("state")
    write()
    with running("streams", application):
        clean(client, CHANGELOG, 3)
        check_counts()
        check_repartition_topics()
    for event in ["restore", "switch"]:
        clean(client, CHANGELOG, 1)
        clean(client, "kinds", 1)
        order(event)
        if event == "restore":
            # A backup holds no tokens.
            token = new_token("restored", "--append --read --cursors")
            client = Client(librdkafka_login(token))
            counts, totals = Reader(client, "counts"), Reader(client, "totals")
            Path("streams.properties").write_text(settings.replace(TOKEN, token))
        shutil.rmtree("state")
        write()
        with running("streams", application):
            check_counts()


main()
