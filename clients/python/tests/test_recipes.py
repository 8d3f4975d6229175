"""The manual's recipes for handlers that fail or run side by side, as they are printed."""

import collections
import contextlib
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import millrace
import pytest
from conftest import ENVIRONMENT

PAGE = (Path(__file__).parents[3] / "docs" / "clients" / "python.md").read_text()
RECIPES = "\n".join(re.findall(r"```python\n(.*?)```", PAGE.split("### Workers")[1], re.DOTALL))

# 4 percent of the records fail once in each process. The record `stuck` never ends.
WORKER = """
import asyncio, os, random, sys
import millrace
{recipes}
tried = set()

async def handle(record):
    await asyncio.sleep(1e6 if record.value == b"stuck" else random.uniform(0, 0.005))
    if sys.argv[2] == "fail" and int(record.value) % 25 == 0 and record.value not in tried:
        tried.add(record.value)
        raise OSError("once")
    os.write(1, record.value + b"\\n")

async def main():
    settings = dict(stream="mail", group="g", follow=True, max_records=1)
    async with millrace.aio.Reader(sys.argv[1], **settings) as reader:
        await side_by_side(reader, handle)

asyncio.run(main())
"""


@pytest.fixture
def mail(nodes: str, operator: millrace.Credentials) -> Iterator[millrace.Producer]:
    with millrace.Streams(nodes, credentials=operator) as streams:
        streams.create("mail", 4)
        streams.create("aside")
        with millrace.Producer(nodes, stream="mail") as producer:
            yield producer
        streams.delete("mail")
        streams.delete("aside")


@contextlib.contextmanager
def worker(nodes: str, output: Path, mode: str) -> Iterator[subprocess.Popen[bytes]]:
    """Kills the worker at the end."""
    command = [sys.executable, "-c", WORKER.format(recipes=RECIPES), nodes, mode]
    with output.open("a") as file, subprocess.Popen(command, env=ENVIRONMENT, stdout=file) as child:
        try:
            yield child
            assert child.poll() is None, "the worker has ended by itself"
        finally:
            child.kill()


def wait_for(output: Path, holds: Callable[[list[bytes]], bool]) -> None:
    deadline = time.monotonic() + 120
    while not holds(output.read_bytes().split()):
        assert time.monotonic() < deadline, "the worker makes no progress"
        time.sleep(0.05)


def numbers(first: int, end: int) -> list[bytes]:
    return [b"%d" % it for it in range(first, end)]


def resident_kib(child: subprocess.Popen[bytes]) -> int:
    return int(Path(f"/proc/{child.pid}/status").read_text().split("VmRSS:")[1].split()[0])


@pytest.mark.counted
def test_handlers_side_by_side_skip_nothing_through_kills(
    nodes: str, mail: millrace.Producer, tmp_path: Path
) -> None:
    kills, output = min(10, int(ENVIRONMENT.get("TEST_KILLS", "2"))), tmp_path / "handled"
    sent = numbers(0, 1_000 * (kills + 1))
    mail.send_many(sent, keys=sent).result()
    for count in range(1_000, len(sent) + 1, 1_000):
        with worker(nodes, output, "fail"):
            wait_for(output, lambda lines, count=count: len(set(lines)) >= count)  # type: ignore[misc]
    lines = output.read_bytes().split()
    assert set(lines) == set(sent)
    print(f"{kills} kills: {len(sent)} records, {len(lines) - len(sent)} handled twice")


def test_memory_stays_bounded_behind_a_stuck_record(
    nodes: str, mail: millrace.Producer, tmp_path: Path
) -> None:
    output = tmp_path / "handled"
    mail.send_many([b"stuck", *numbers(0, 10_000)], shard=0).result()
    with worker(nodes, output, "sound") as child:
        wait_for(output, lambda lines: len(lines) == 9_999)
        before_kib = resident_kib(child)
        mail.send_many([b"0" * 1_000] * 100_000, shard=0).result()
        mail.send(b"other", shard=1).result()
        wait_for(output, lambda lines: lines[9_999:] == [b"other"])
        grown_kib = resident_kib(child) - before_kib
    print(f"100 MB behind a stuck record: {grown_kib} KiB more")
    assert grown_kib < 20_000
    with millrace.Cursors(nodes, stream="mail") as cursors:
        assert cursors.get(0, "g").offset == 0


def test_a_record_that_always_fails_holds_up_only_its_shard_and_is_set_aside(
    nodes: str, mail: millrace.Producer
) -> None:
    sent, tries = numbers(0, 400), collections.Counter[bytes]()
    mail.send(b"bad", key="k", labels={"from": "shop"}, shard=0).result()
    mail.send_many(sent, keys=sent).result()

    def handle(record: millrace.Record) -> None:
        tries[record.value] += 1
        assert record.shard != 0 or record.value == b"bad" or tries[b"bad"] == 3
        if record.value == b"bad":
            raise OSError("always")

    recipes: dict[str, Any] = {}
    exec(RECIPES, recipes)  # noqa: S102
    with (
        millrace.Reader(nodes, stream="mail", group="g", max_records=1) as reader,
        millrace.Producer(nodes, stream="aside") as aside,
    ):
        recipes["three_tries"](reader, handle, aside)
    assert tries == collections.Counter([*sent, b"bad", b"bad", b"bad"])
    with millrace.Reader(nodes, stream="aside") as reader:
        found = [(it.value, it.key, it.labels["from"]) for it in reader]
    assert found == [(b"bad", b"k", b"shop")]
