"""Quix Streams has the right counts after its state folder is deleted."""

import json
import random
import shutil
import sys
from collections import Counter

from harness import (
    HERE,
    Client,
    Reader,
    librdkafka_login,
    new_token,
    running,
    through_faults,
    wait,
)

LOGIN = librdkafka_login(new_token("wordcount", "--append --read --cursors"))
client = Client(LOGIN)
counts = Reader(client, "counts")
expected: Counter[str] = Counter()


def write() -> None:
    words = [f"word{random.randrange(20)}" for _ in range(200)]
    lines = [json.dumps({"word": it}).encode() for it in words]
    client.send("lines", [(str(at), it) for at, it in enumerate(lines)])
    expected.update(words)


def check() -> None:
    def found() -> Counter[str]:
        return Counter({key: int(value or 0) for key, value in counts.read()})

    wait(f"{expected.total()} words are counted", lambda: found().total() >= expected.total())
    assert found() == expected, (found(), expected)


def main() -> None:
    client.create("lines", 2)
    application = [sys.executable, "-B", str(HERE / "quix_count.py"), json.dumps(LOGIN)]
    with running("quix", application):
        through_faults(write, check)
    shutil.rmtree("state")
    write()
    with running("quix", application):
        check()


main()
