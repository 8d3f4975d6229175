"""Tries one node with what clients should not do, and checks that others go on.

    hardships.py CASE ADDRESS PID SEED

The node has kafka.memory_bytes = 64 MiB.
"""

import gzip
import random
import re
import resource
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import stories
from wire import (
    GZIP,
    Connection,
    Message,
    batch,
    create,
    error_codes,
    fetch_body,
    produce_body,
    records_in,
    request,
    succeeding,
)

CASE, ADDRESS, PID, SEED = sys.argv[1:]
MIB = 1 << 20
# The budget, a buffer for unpacking, a batch made from it, and what the core may cache.
MOST_GROWTH = (64 + 16 + 16 + 64) * MIB
TOO_LARGE = 10
GROUPS, PARTITIONS, COMMITS = 100, 50, 1_000_000


def memory(name: str) -> int:
    found = re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{PID}/status").read_text())
    assert found
    return int(found[1]) * 1024


def partition_of(answer: Message) -> Any:
    return next(it for it in answer["Responses"][0].values() if isinstance(it, list))[0]


def assert_others_go_on(topic: str) -> None:
    to, value = Connection(ADDRESS), random.randbytes(100_000)
    sent = to.ask("Produce", 9, **produce_body(topic, batch([(1, None, value, [])])))
    got = to.ask("Fetch", 12, **fetch_body(topic, partition_of(sent)["BaseOffset"]))
    assert [it[1][2] for it in records_in(partition_of(got)["Records"])] == [value]


def forgotten() -> None:
    to = Connection(ADDRESS)
    create(to, "t")

    def send(producer: int, sequence: int, at: int = 1, value: bytes = b"tea") -> Any:
        body = produce_body("t", batch([(at, None, value, [])], (producer, 0, sequence)))
        one = partition_of(stories.produce_in_order(to, body))
        return one["ErrorCode"], one["BaseOffset"]

    assert send(1, 0) == (0, 0)
    assert send(1, 0, at=2) == (0, 0), "kafkajs gives a retry new times"
    assert send(1, 0, value=b"coffee") == (45, -1), "other records are no retry"
    for producer in range(2, 1200):
        assert send(producer, 0) == (0, producer - 1)
    body = produce_body("t", batch([(1, None, b"tea", [])], (1, 0, 1)))
    assert partition_of(to.ask("Produce", 9, **body))["BaseOffset"] == 1199, "at once"
    assert send(1, 1) == (0, 1199)
    assert send(1, 2) == (0, 1200)


def hasty() -> None:
    to = Connection(ADDRESS)
    create(to, "t")
    for length in [10, 20_000, 100_000] * 30:
        body = produce_body("t", batch([(1, None, random.randbytes(length), [])]))
        for haste in [{"MaxWaitMs": 0}, {"MaxWaitMs": 500, "MinBytes": 0}] * 3:
            offset = partition_of(to.ask("Produce", 9, **body))["BaseOffset"]
            got = partition_of(to.ask("Fetch", 12, **fetch_body("t", offset) | haste))
            assert got["HighWatermark"] == offset + 1 and got["Records"], (offset, haste)
            # A consumer that has caught up makes the port follow the end.
            to.ask("Fetch", 12, **fetch_body("t", offset + 1))


def greedy() -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    to = Connection(ADDRESS)
    create(to, "other")
    for topic, length in [("usual", 16_000), ("large", 900_000)]:
        create(to, topic)
        body = produce_body(topic, batch([(1, None, random.randbytes(length), [])]))
        for _ in range(5 * MIB // length):
            assert not error_codes(to.ask("Produce", 9, **body))
    before = memory("VmRSS")

    zeros = gzip.compress(bytes(64 * MIB))
    bomb = produce_body("other", batch([(1, None, None, [])], attributes=GZIP, body=zeros))
    bombers = [Connection(ADDRESS) for _ in range(20)]
    for it in bombers:
        it.send("Produce", 9, **bomb)
    assert all(error_codes(it.receive()) == {TOO_LARGE} for it in bombers)

    # These announce a large request, and send only a part of it.
    for it in bombers:
        it.socket.sendall((3 * MIB).to_bytes(4, "big") + bytes(20_000))
    # These ask again and again, and never read.
    stalled = [Connection(ADDRESS) for _ in range(1000)]
    for index, it in enumerate(stalled):
        body = fetch_body("usual" if index % 20 else "large", 0, PartitionMaxBytes=8 * MIB)
        it.socket.sendall(request("Fetch", 12, body) * 3)
    began = time.monotonic()
    assert_others_go_on("other")
    waited, growth = time.monotonic() - began, memory("VmHWM") - before
    print(f"another client took {waited:.1f} s; the node grew by {growth // MIB} MiB")
    assert growth <= MOST_GROWTH


def sound_requests() -> list[bytes]:
    """Every request of some stories."""
    frames: list[bytes] = []
    Connection.recorded = frames
    for story, version in [(stories.records, 12), (stories.sequences, 2), (stories.group, 5)]:
        story(stories.Trial(ADDRESS, 0, story.__name__, version))
    Connection.recorded = None
    return frames


def damaged() -> None:
    draw, frames = random.Random(SEED), sound_requests()
    create(Connection(ADDRESS), "other")
    before = memory("VmRSS")

    def damage() -> bytes:
        frame = bytearray(draw.choice(frames))
        for _ in range(draw.randrange(1, 4)):
            at = draw.randrange(4, min(len(frame), 150))
            frame[at : at + 1] = draw.choice([b"\xff", b"\0", b"\x7f", draw.randbytes(1)])
        return bytes(frame)

    def send(frame: bytes) -> bool:
        to = Connection(ADDRESS)
        to.socket.settimeout(0.3)
        to.socket.sendall(frame)
        try:
            return bool(to.socket.recv(1))
        except (TimeoutError, ConnectionResetError):
            return False
        finally:
            to.close()

    with ThreadPoolExecutor(16) as pool:
        answered = sum(pool.map(send, [damage() for _ in range(4000)]))
    assert 0 < answered < 4000
    assert_others_go_on("other")
    growth = memory("VmHWM") - before
    print(f"{answered} of 4000 were answered; the node grew by {growth // MIB} MiB")
    assert growth <= MOST_GROWTH


def commits() -> None:
    first = Connection(ADDRESS)
    create(first, "t", PARTITIONS)
    succeeding(lambda: first.ask("OffsetFetch", 7, GroupId="0", Topics=None))
    groups = [Connection(ADDRESS) for _ in range(GROUPS)]
    for offset in range(COMMITS // GROUPS // PARTITIONS):
        each = [{"PartitionIndex": it, "CommittedOffset": offset} for it in range(PARTITIONS)]
        topics = [{"Name": "t", "Partitions": each}]
        for group, to in enumerate(groups):
            to.send("OffsetCommit", 8, GroupId=str(group), Topics=topics)
        assert not any(error_codes(to.receive()) for to in groups)


def resumed() -> None:
    to, began = Connection(ADDRESS), time.monotonic()
    found = succeeding(lambda: to.ask("OffsetFetch", 7, GroupId="7", Topics=None))
    waited = time.monotonic() - began
    offsets = [it["CommittedOffset"] for it in found["Topics"][0]["Partitions"]]
    assert offsets == [COMMITS // GROUPS // PARTITIONS - 1] * PARTITIONS
    print(f"the offsets came {waited:.2f} s after the port had opened")
    assert waited < 5


if __name__ == "__main__":
    {it.__name__: it for it in [forgotten, hasty, greedy, damaged, commits, resumed]}[CASE]()
