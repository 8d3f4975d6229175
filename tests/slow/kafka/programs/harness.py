"""What the tests of this folder share: the cluster, its faults, programs, and a client.

`programs.rs` starts a test in a folder of its own. It carries out each line of the standard output
as an order, and answers on the standard input. So everything else goes to the standard error.
"""

import importlib
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from textwrap import dedent
from typing import Any

confluent = importlib.import_module("confluent_kafka")
confluent_admin = importlib.import_module("confluent_kafka.admin")

HERE = Path(__file__).parent
MANUAL = (HERE / "../../../../docs/clients/kafka.md").read_text()
BROKERS, PROGRAMS = os.environ["BROKERS"], Path(os.environ["PROGRAMS"])
PATIENCE_S = 300
STARTED = time.monotonic()
RUNNING: list[Program] = []

type Settings = dict[str, Any]
type Record = tuple[str, bytes | None]


def say(text: str) -> None:
    print(f"{Path(sys.argv[0]).stem} {time.monotonic() - STARTED:3.0f} s: {text}", file=sys.stderr)


def order(words: str) -> str:
    print(words, flush=True)
    return input()


def wait(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        for program in RUNNING:
            assert program.process.poll() is None, f"{program.name} has ended before {what}"
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.3)
    say(what)


def through_faults(write: Callable[[], None], check: Callable[[], None]) -> None:
    """Each kill follows a write at once, so it meets the program at work."""
    write()
    check()
    for node in ["1", "2", "3", "all"]:
        write()
        order(f"kill {node}")
        say(f"killed {node}")
        if node == "all":
            order("start all")
        write()
        check()
        if node != "all":
            order(f"start {node}")
        order("settle")


def manual_block(words: str) -> str:
    """The manual's indented block that has these words."""
    (block,) = [it for it in re.findall(r"(?m)(?:^    .*\n)+", MANUAL) if words in it]
    return dedent(block)


def new_token(name: str, rights: str) -> str:
    order(f"millrace token new {name} {rights} --out {name}.token")
    return Path(f"{name}.token").read_text().strip()


def java_login(token: str, prefix: str = "") -> str:
    shutil.copy(os.environ["CA_FILE"], "ca.pem")
    lines = manual_block("security.protocol=SASL_SSL").replace("TOKEN", token).splitlines()
    return "".join(f"{prefix}{line}\n" for line in lines)


def librdkafka_login(token: str) -> Settings:
    return {
        "bootstrap.servers": BROKERS,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": os.environ["CA_FILE"],
        "sasl.mechanism": "PLAIN",
        "sasl.username": "any",
        "sasl.password": token,
    }


def java(*words: str, jars: Path = PROGRAMS / "jars") -> list[str]:
    flags = os.environ["JAVA_FLAGS"].split()
    return ["java", *flags, "-Djava.io.tmpdir=.", "-cp", f"{jars}/*", *words]


class Program:
    """A process that dies with this one. `privileges` are flags of setpriv."""

    def __init__(self, name: str, command: list[str], privileges: Iterable[str] = ()) -> None:
        self.name, self.log = name, Path(f"{name}.log")
        command = ["setpriv", *privileges, "--pdeathsig=KILL", *command]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )


@contextmanager
def running(name: str, command: list[str], privileges: Iterable[str] = ()) -> Iterator[None]:
    """Stops the program in good order at the end. A failure kills it, and prints its log."""
    program = Program(name, command, privileges)
    RUNNING.append(program)
    try:
        yield
        program.process.terminate()
        program.process.wait(PATIENCE_S)
    except BaseException:
        lines = program.log.read_text().splitlines()
        lines = [it[:400] for it in lines if not it.startswith("\tat ")]
        say("\n".join([f"the log of {name} ends with:", *lines[-40:]]))
        raise
    finally:
        RUNNING.remove(program)
        program.process.kill()
        program.process.wait()


class Client:
    """Writes and reads with librdkafka."""

    def __init__(self, settings: Settings) -> None:
        # Each kill would log a line for each connection.
        self.settings = {**settings, "log_level": 0, "error_cb": lambda _: None}
        self.admin = confluent_admin.AdminClient(self.settings)
        self.producer = confluent.Producer({**self.settings, "enable.idempotence": True})

    def create(self, topic: str, partitions: int, settings: Settings | None = None) -> None:
        new = confluent_admin.NewTopic(topic, partitions, config=settings or {})
        self.admin.create_topics([new])[topic].result()

    def partitions(self, topic: str) -> list[Any]:
        """No partition while the topic is unknown. Asking for all topics creates none."""
        try:
            found = self.admin.list_topics(timeout=10).topics.get(topic)
        except confluent.KafkaException as error:
            say(f"the topics are not listed: {error}")
            return []
        numbers = sorted(found.partitions) if found else []
        # Without an offset, librdkafka would ask a coordinator once, and stall if that has moved.
        return [confluent.TopicPartition(topic, it, confluent.OFFSET_BEGINNING) for it in numbers]

    def send(self, topic: str, records: Iterable[Record], time_ms: int = 0) -> None:
        errors = []
        for key, value in records:
            self.producer.produce(
                topic, value, key, timestamp=time_ms, on_delivery=lambda it, _: errors.append(it)
            )
        assert self.producer.flush(PATIENCE_S) == 0 and not any(errors), set(errors)

    def consumer(self, group: str) -> Any:
        own = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        return confluent.Consumer({**self.settings, **own})


def clean(client: Client, topic: str, times: int) -> None:
    """Overwrites one key in each used partition, until it was cleaned so many times."""
    consumer = client.consumer("cleanings")

    def find_end(partition: Any, ends: list[int]) -> bool:
        # Its leader may be moving.
        with suppress(confluent.KafkaException):
            ends.append(consumer.get_watermark_offsets(partition, 30)[1])
        return bool(ends)

    def has_lost(partition: Any, offset: int) -> bool:
        for _ in range(20):
            client.producer.produce(topic, os.urandom(50_000), b"padding", partition.partition)
        assert client.producer.flush(PATIENCE_S) == 0
        consumer.assign([confluent.TopicPartition(topic, partition.partition, offset)])
        record = consumer.poll(30)
        return bool(record and not record.error() and record.offset() > offset)

    for partition in client.partitions(topic) * times:
        ends: list[int] = []
        wait(f"the end of {topic} is known", partial(find_end, partition, ends))
        if end := ends[0]:
            wait(f"{topic} is cleaned", partial(has_lost, partition, end))
            client.producer.produce(topic, None, b"padding", partition.partition)
            assert client.producer.flush(PATIENCE_S) == 0
    consumer.close()


class Reader:
    """Collects a topic's records from its start, once it exists."""

    def __init__(self, client: Client, topic: str) -> None:
        self.client, self.topic, self.consumer = client, topic, client.consumer("checker")
        self.records: list[Record] = []

    def read(self) -> list[Record]:
        """All records so far."""
        if not self.consumer.assignment():
            self.consumer.assign(self.client.partitions(self.topic))
        while messages := self.consumer.consume(1000, 0.2):
            for message in messages:
                if message.error():
                    say(f"the reader of {self.topic} got {message.error()}")
                else:
                    self.records.append((message.key().decode(), message.value()))
        return self.records
