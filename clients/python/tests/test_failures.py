"""A node that is frozen or dead: no failure stays silent, and waits and memory have limits."""

import contextlib
import queue
import re
import signal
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
    with producer, node.paused():
        raised, kept, peeked = [producer.send(b"", shard=1) for _ in range(3)]
        for _ in range(1000):
            producer.send(b"", shard=1)
        with pytest.raises(LOST):
            producer.flush()
        wait_until(lambda: reported() == 1000)
        with pytest.raises(LOST):
            raised.result()
        assert peeked.done()
        del raised, kept, peeked
        wait_until(lambda: reported() == 1002)
    assert reported() == 1002
    assert all(isinstance(error, LOST) for error, _ in failures)


def test_flush_raises_each_unseen_failure_once(api: Any, node: Node) -> None:
    with api.Producer(node.address, timeout=0.2, on_failure=lambda *_: None) as it, node.paused():
        with pytest.raises(LOST):
            it.send(b"", shard=1).result()
        it.flush()
        it.send(b"", shard=1)
        with pytest.raises(LOST):
            it.flush()
        it.flush()
        kept = [it.send(b"", shard=1) for _ in range(3)]
        with pytest.raises(LOST):
            it.flush()
        it.flush()
        with pytest.raises(LOST):
            kept[2].result()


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
import asyncio, multiprocessing, os, sys, threading, time, millrace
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


SEND = "it = freeze(connect(timeout=TIMEOUT))\nfor _ in range(1000): it.send(b'', shard=1)\n"
EXITS = {
    "queued": SEND,
    "producer dropped": SEND + "del it",
    "exit with 0": SEND + "sys.exit(0)",
    "pendings kept": """
it = freeze(connect(timeout=TIMEOUT))
kept = [it.send(b'', shard=1) for _ in range(1000)]
""",
    "asyncio": """
async def main():
    it = freeze(await connect(millrace.aio.Producer, timeout=TIMEOUT).connect())
    for _ in range(1000):
        await it.send(b'', shard=1)
asyncio.run(main())
""",
    "cancelled": """
async def work():
    async with connect(millrace.aio.Producer, timeout=TIMEOUT) as it:
        await freeze(it).send_many([b''] * 1000, shard=1)
        raise asyncio.CancelledError
async def main():
    await asyncio.wait([asyncio.create_task(work())])
asyncio.run(main())
""",
    "forked worker": """
def work():
    it = freeze(connect(timeout=TIMEOUT))
    for _ in range(1000):
        it.send(b'', shard=1)
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
sys.exit(worker.exitcode)
""",
}


def filled_in(source: str, timeout: float) -> str:
    return source.replace("TIMEOUT", str(timeout))


@pytest.mark.parametrize("case", EXITS)
def test_exit_fails_and_names_the_records_without_an_ack(node: Node, case: str) -> None:
    with running(node, filled_in(EXITS[case], 0.2)) as child:
        _, said = child.communicate("\n", timeout=60)
    counts = re.findall(r"no acknowledgement for (\d+) record", said)
    assert (sum(map(int, counts)), child.returncode) == (1000, 1), said


@pytest.mark.parametrize("case", EXITS)
def test_exit_outlasts_a_pause(node: Node, case: str) -> None:
    with millrace.Cursors(node.address) as cursors:
        before = cursors.offsets(1).stop
        with running(node, filled_in(EXITS[case], NEVER)) as child:
            assert child.stdin and child.stderr
            print(file=child.stdin, flush=True)
            assert "the exit waits for the outcome of 1000 records" in child.stderr.readline()
            node.process.send_signal(signal.SIGCONT)
            assert child.wait(timeout=60) == 0
        assert cursors.offsets(1).stop >= before + 1000


@pytest.mark.parametrize(
    ("ending", "code"),
    [("sys.exit(3)", 3), ("try: it.flush()\nexcept millrace.Error: pass", 0)],
)
def test_exit_keeps_the_code_that_the_program_chose(node: Node, ending: str, code: int) -> None:
    with running(node, filled_in(SEND, 0.2) + ending) as child:
        _, said = child.communicate("\n", timeout=60)
    assert child.returncode == code, said


def test_ctrl_c_ends_the_wait_of_an_exit(node: Node) -> None:
    first = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    with running(node, filled_in(SEND, NEVER), first) as child:
        assert child.stdin and child.stderr
        print(file=child.stdin, flush=True)
        assert "the exit waits" in child.stderr.readline()
        child.send_signal(signal.SIGINT)
        assert child.wait(timeout=60) == 1
        assert "exits before the outcome of 1000 records" in child.stderr.read()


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
try:
    it.flush()
    sys.exit("flush did not raise")
except millrace.Error:
    pass
assert gevent.wait(timeout=30)
"""


def test_waiting_call_lets_other_greenlets_run(node: Node) -> None:
    with running(node, GEVENT, "from gevent import monkey; monkey.patch_all()") as child:
        assert child.communicate("\n", timeout=100) == ("", "")
    assert child.returncode == 0
