"""A node that is frozen or dead: no failure stays silent, and waits and memory have limits."""

import contextlib
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import millrace
import pytest
from conftest import ENVIRONMENT, Node

LOST = (millrace.UnknownOutcome, millrace.Unavailable)
# Longer than any test, so that no record times out by itself.
NEVER = 3600


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_running_program_logs_its_failures(
    api: Any, node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(LOST), api.Producer(node.address, timeout=0.2) as producer, node.paused():
        producer.send(b"", shard=1)
        wait_until(lambda: "no acknowledgement for 1 record: UnknownOutcome" in caplog.text)
    assert {(it.name, it.levelname) for it in caplog.records} == {("millrace", "ERROR")}


def test_each_failure_is_reported_once(api: Any, node: Node) -> None:
    failures: list[tuple[Exception, int]] = []

    def reported() -> int:
        return sum(count for _, count in failures)

    producer = api.Producer(node.address, timeout=0.2, on_failure=lambda *it: failures.append(it))
    with pytest.raises(LOST), producer, node.paused():
        raised, kept, peeked = [producer.send(b"", shard=1) for _ in range(3)]
        for _ in range(1000):
            producer.send(b"", shard=1)
        producer.flush()
        wait_until(lambda: reported() == 1000)
        with pytest.raises(LOST):
            raised.result()
        assert peeked.done()
        del raised, kept, peeked
        wait_until(lambda: reported() == 1002)
    assert reported() == 1002
    assert all(isinstance(error, LOST) for error, _ in failures)


def test_callback_that_raises_hides_no_failure(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    producer = millrace.Producer(node.address, timeout=0.2, on_failure=lambda *_: 1 // 0)
    with pytest.raises(LOST), producer, node.paused():
        producer.send(b"", shard=1)
        wait_until(lambda: "no acknowledgement for 1 record" in caplog.text)
    assert "ZeroDivisionError" in caplog.text


def test_flush_and_close_take_a_timeout(api: Any, node: Node) -> None:
    with api.Producer(node.address, timeout=NEVER) as producer:
        with node.paused():
            pending = producer.send(b"", shard=1)
            with pytest.raises(TimeoutError):
                producer.flush(timeout=0.05)
        producer.flush(timeout=60)
        assert pending.result().shard == 1
        with node.paused():
            pending = producer.send(b"", shard=1)
            with pytest.raises(millrace.UnknownOutcome):
                producer.close(timeout=0.05)
            assert pending.done()


def test_close_with_a_timeout_frees_waiting_senders(node: Node) -> None:
    producer = millrace.Producer(node.address, timeout=NEVER, max_held_bytes=1)
    errors = queue.Queue[Exception]()

    def send() -> None:
        try:
            producer.send(b"", shard=1).result()
        except millrace.Error as error:
            errors.put(error)

    with node.paused():
        producer.send(b"", shard=1)
        for _ in range(3):
            threading.Thread(target=send, daemon=True).start()
        time.sleep(0.1)
        with pytest.raises(LOST):
            producer.close(timeout=0.05)
        for _ in range(3):
            errors.get(timeout=60)


PRELUDE = """
import asyncio, concurrent.futures, multiprocessing, os, sys, threading, time, millrace
nodes = sys.argv[1]
def connect(kind=millrace.Producer, **settings):
    return kind(nodes, **settings)
def freeze(it):
    print(flush=True)
    os.read(3, 1)
    return it
os.dup2(0, 3)
"""


@contextlib.contextmanager
def running(node: Node, source: str, first: str = "") -> Iterator[subprocess.Popen[str]]:
    """Runs a program. The node is frozen from the program's call of `freeze` on."""
    command, pipe = [sys.executable, "-c", first + PRELUDE + source, node.address], subprocess.PIPE
    with subprocess.Popen(
        command, env=ENVIRONMENT, stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as child:
        try:
            assert child.stdout and child.stdout.readline(), child.communicate()
            with node.paused():
                yield child
        finally:
            child.kill()


FAILED, UNSENT = "no acknowledgement for {} record", "exits before the outcome of {} record"
EXITS = {
    "flushed": (
        FAILED,
        "it = freeze(connect(timeout=0.2))\nfor _ in range(1000): it.send(b'', shard=1)\nit.flush()",
    ),
    "pendings kept": (
        FAILED,
        """
it = freeze(connect(timeout=0.2))
kept = [it.send(b'', shard=1) for _ in range(1000)]
it.flush()
""",
    ),
    "queued": (UNSENT, "it = freeze(connect())\nfor _ in range(1000): it.send(b'', shard=1)"),
    "producer dropped": (
        UNSENT,
        "it = freeze(connect())\nfor _ in range(1000): it.send(b'', shard=1)\ndel it",
    ),
    "asyncio": (
        UNSENT,
        """
async def main():
    it = freeze(await connect(millrace.aio.Producer).connect())
    for _ in range(1000):
        await it.send(b'', shard=1)
asyncio.run(main())
""",
    ),
    "process pool": (
        UNSENT,
        """
def work():
    it = freeze(connect())
    for _ in range(1000):
        it.send(b'', shard=1)
fork = multiprocessing.get_context("fork")
with concurrent.futures.ProcessPoolExecutor(1, fork) as pool:
    pool.submit(work).result()
""",
    ),
}


@pytest.mark.parametrize("case", EXITS)
def test_exit_names_the_records_without_an_ack(node: Node, case: str) -> None:
    words, source = EXITS[case]
    with running(node, source) as child:
        _, said = child.communicate("\n", timeout=60)
    before, after = words.split("{}")
    counts = [line.split(before)[-1].split(after)[0] for line in said.splitlines()]
    assert all(count.isdigit() for count in counts), said
    assert sum(map(int, counts)) == 1000, said


MEMORY = """
def resident():
    return int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
it, sent = freeze(connect(timeout=3600, {})), 0
def send():
    global sent
    for sent in range(1, 2_000_000):
        it.send(b"0123456789", shard=1)
before, seen = resident(), 0
threading.Thread(target=send, daemon=True).start()
while not sent or sent != seen:
    seen = sent
    time.sleep(0.5)
print(sent, resident() - before, flush=True)
os._exit(0)
"""


@pytest.mark.parametrize("settings", ["", "codec='zstd'", "max_batch_records=1"])
def test_full_buffer_takes_about_its_limit(node: Node, settings: str) -> None:
    with running(node, MEMORY.format(settings)) as child:
        printed, said = child.communicate("\n", timeout=100)
    assert not said
    sent, grown = map(int, printed.split())
    print(f"{sent} records took {grown / 2**20:.1f} MiB")
    assert sent > 10_000 and grown < 36 * 2**20


GEVENT = """
import gevent
it = freeze(connect(timeout=2, on_failure=lambda error, count: failed.set()))
failed, ticks = threading.Event(), 0
def append():
    try:
        it.send(b"", shard=1).result()
    except millrace.Error:
        return ticks
def tick():
    global ticks
    while True:
        ticks += 1
        gevent.sleep(0.01)
waiting, ticker = [gevent.spawn(append) for _ in range(2000)], gevent.spawn(tick)
assert min(greenlet.get() for greenlet in waiting) > 0
ticker.kill()
it.send(b"", shard=1)
with gevent.Timeout(0.01, False):
    it.flush()
    sys.exit("gevent's timeout did not end the wait")
assert failed.wait(30)
assert gevent.wait(timeout=30)
"""


def test_waiting_call_lets_other_greenlets_run(node: Node) -> None:
    with running(node, GEVENT, "from gevent import monkey; monkey.patch_all()") as child:
        assert child.communicate("\n", timeout=100) == ("", "")
    assert child.returncode == 0
