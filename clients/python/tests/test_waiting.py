"""Waits that end early or overlap: exits, forks, signals, cancellations, threads and tasks."""

import asyncio
import contextlib
import gc
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import millrace
import pytest
from conftest import Node, fill, python, values

EXITS = int(os.environ.get("TEST_EXITS", "20"))

EXIT = """
import asyncio, logging, random, sys, threading, time, millrace
# The threads go on sending, so the exit may warn of their records.
logging.getLogger("millrace").setLevel(logging.ERROR)
nodes, idle = sys.argv[1], int(sys.argv[2])
started = threading.Semaphore(0)

def follow():
    reader = millrace.Reader(nodes, idle, follow=True)
    started.release()
    next(reader)

def send():
    producer = millrace.Producer(nodes)
    started.release()
    while True:
        producer.send(b"x", shard=1).result()

async def follow_and_send():
    reader = await millrace.aio.Reader(nodes, idle, follow=True).connect()
    read = asyncio.create_task(reader.read())
    async with millrace.aio.Producer(nodes) as producer:
        started.release()
        while True:
            await (await producer.send(b"x", shard=1))

for target in follow, send, lambda: asyncio.run(follow_and_send()):
    threading.Thread(target=target, daemon=True).start()
    started.acquire()
time.sleep(random.random() * 0.1)
producer = millrace.Producer(nodes)
pendings = [producer.send(b"x", shard=1) for _ in range(1000)]
"""


@pytest.mark.counted
def test_exit_with_pending_calls_is_clean(nodes: str, shard: int) -> None:
    for _ in range(EXITS):
        python(EXIT, nodes, str(shard))


FORK = """
import asyncio, os, sys, warnings, millrace
warnings.simplefilter("ignore", DeprecationWarning)
nodes, shard = sys.argv[1], int(sys.argv[2])

async def append(value):
    async with millrace.aio.Producer(nodes) as producer:
        await producer.send(value, shard=shard)

producer, cursors = millrace.Producer(nodes), millrace.Cursors(nodes)
pending = producer.send(b"parent", shard=shard)
pending.result()
reader = millrace.Reader(nodes, shard)
other = asyncio.run(millrace.aio.Producer(nodes).connect())
for child in "one", "two":
    if os.fork() == 0:
        calls = [lambda: producer.send(b""), producer.flush, pending.result, reader.read]
        for call in *calls, lambda: cursors.list(0), lambda: asyncio.run(other.send(b"")):
            try:
                call()
                sys.exit(f"{call} did not raise")
            except millrace.Closed as error:
                assert "after the fork" in str(error)
        producer.close()
        del producer, reader, calls
        with millrace.Producer(nodes) as producer:
            producer.send(child, shard=shard)
        asyncio.run(append(child))
        sys.exit()
    assert os.wait()[1] == 0
producer.send(b"parent", shard=shard).result()
"""


def test_use_after_fork_raises(nodes: str, shard: int) -> None:
    python(FORK, nodes, str(shard))
    # If both children drew the same producer id, the node would drop the second one's records.
    assert values(nodes, shard) == [b"parent", b"one", b"one", b"two", b"two", b"parent"]


WAITS = {
    "read": "with millrace.Reader(nodes, 1, follow=True) as it: ready(); list(it)",
    "connect": "ready(); millrace.Producer(nodes)",
    "result": "with millrace.Producer(nodes) as it: ready(); it.send(b'', shard=1).result()",
    "close": "with millrace.Producer(nodes) as it: ready(); it.send(b'', shard=1)",
    "asyncio": """
async def main():
    async with millrace.aio.Producer(nodes) as it:
        ready()
        await (await it.send(b'', shard=1))
asyncio.run(main())
""",
}

PRELUDE = """
import asyncio, signal, sys, millrace
signal.signal(signal.SIGINT, signal.default_int_handler)
nodes = sys.argv[1]
def ready():
    print(flush=True)
    input()
"""


@pytest.mark.parametrize("wait", WAITS)
def test_ctrl_c_ends_a_wait(node: Node, wait: str) -> None:
    command = [sys.executable, "-c", PRELUDE + WAITS[wait], node.address]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0) as child:
        try:
            assert child.stdin and child.stdout and child.stdout.readline()
            with node.paused():
                child.stdin.write(b"\n")
                time.sleep(0.3)
                child.send_signal(signal.SIGINT)
                # Without the signal, each wait would last 10 s or more.
                _, said = child.communicate(timeout=8)
        finally:
            child.kill()
    assert b"\nKeyboardInterrupt\n" in said and child.returncode == -signal.SIGINT, said


def test_cancelled_read_loses_no_record(nodes: str, shard: int) -> None:
    async def main() -> None:
        offsets: list[int] = []
        cancelled = 0
        async with (
            millrace.aio.Producer(nodes) as producer,
            millrace.aio.Reader(nodes, shard, cursor="c", follow=True) as reader,
        ):
            for number in range(200):
                read = asyncio.ensure_future(anext(reader))
                await asyncio.sleep(0)
                pending = await producer.send(b"", shard=shard)
                # Cancel before the record arrives, while it arrives, or after the fetch has ended.
                deadline = time.monotonic() + number % 20 * 0.0002
                while time.monotonic() < deadline:
                    pass
                read.cancel()
                try:
                    offsets.append((await read).offset)
                except asyncio.CancelledError:
                    cancelled += 1
                await reader.commit()
                assert reader.position == len(offsets)
                await pending
                while len(offsets) <= number:
                    offsets.append((await anext(reader)).offset)
        assert offsets == list(range(200))
        # A few calls of `send` let other tasks run, and the read may end meanwhile.
        assert cancelled >= 190

    asyncio.run(asyncio.wait_for(main(), 30))


def test_cancelled_follower_resumes_at_its_commit(nodes: str, shard: int) -> None:
    async def follow(handled: asyncio.Queue[int]) -> None:
        async with millrace.aio.Reader(nodes, shard=shard, cursor="billing", follow=True) as reader:
            async for record in reader:
                await handled.put(record.offset)
                await reader.commit()

    async def main() -> None:
        # The follower blocks before it has handled offset 3.
        handled = asyncio.Queue[int](maxsize=3)
        follower = asyncio.create_task(follow(handled))
        async with millrace.aio.Cursors(nodes) as cursors:
            while [cursor.offset for cursor in await cursors.list(shard)] != [3]:
                await asyncio.sleep(0.01)
        follower.cancel()
        await asyncio.wait([follower])
        assert follower.cancelled()

    fill(nodes, shard, 10)
    asyncio.run(asyncio.wait_for(main(), 30))
    with millrace.Reader(nodes, shard, cursor="billing") as reader:
        assert next(reader).offset == 3


def test_interrupted_read_loses_no_record(nodes: str, shard: int) -> None:
    is_armed, interrupts = False, 0

    def interrupt(*_: object) -> None:
        nonlocal is_armed
        if is_armed:
            is_armed = False
            raise InterruptedError

    fill(nodes, shard, 50_000)
    offsets: list[int] = []
    before = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.0002, 0.0002)
    try:
        with millrace.Reader(nodes, shard) as reader:
            while True:
                try:
                    is_armed = True
                    for record in reader:
                        offsets += [record.offset]
                    is_armed = False
                    break
                except InterruptedError:
                    interrupts += 1
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    assert interrupts > 10
    assert offsets == list(range(50_000))


def test_commit_and_close_pass_a_waiting_read(nodes: str, shard: int) -> None:
    fill(nodes, shard, 1)
    with ThreadPoolExecutor() as pool, millrace.Reader(nodes, shard, cursor="c", follow=True) as it:
        next(it)
        read = pool.submit(it.read, 10)
        time.sleep(0.05)
        it.commit()
        fill(nodes, shard, 1)
        assert read.result() is not None
        read = pool.submit(it.read, 10)
        time.sleep(0.05)
    with pytest.raises(millrace.Closed):
        read.result()


def test_signal_handler_may_close_a_waiting_reader(nodes: str, shard: int) -> None:
    with millrace.Reader(nodes, shard, follow=True) as reader:
        before = signal.signal(signal.SIGALRM, lambda *_: reader.close())
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        with pytest.raises(millrace.Closed):
            reader.read(timeout=10)
        signal.signal(signal.SIGALRM, before)


def test_threads_share_a_producer_and_a_pending(nodes: str, shard: int) -> None:
    with millrace.Producer(nodes, max_held_bytes=200) as producer, ThreadPoolExecutor(4) as pool:
        pendings = list(pool.map(lambda _: producer.send(b"x", shard=shard), range(300)))
        acks = pool.map(millrace.Pending.result, [it for it in pendings for _ in range(2)])
        assert {ack.offset for ack in acks} == set(range(300))


def test_tasks_keep_the_order_of_their_sends(nodes: str, shard: int) -> None:
    async def main() -> list[millrace.Ack]:
        async with millrace.aio.Producer(nodes, max_held_bytes=200) as producer:
            pendings = await asyncio.gather(*(producer.send(b"", shard=shard) for _ in range(500)))
            return await asyncio.gather(*pendings)

    assert [ack.offset for ack in asyncio.run(main())] == list(range(500))


def test_busy_sender_lets_other_tasks_run(nodes: str) -> None:
    async def main() -> None:
        async with millrace.aio.Producer(nodes) as producer:
            other = asyncio.create_task(asyncio.sleep(0))
            for _ in range(100_000):
                await producer.send(b"", shard=1)
            assert other.done()

    asyncio.run(main())


def test_client_without_connect_names_the_fix(nodes: str) -> None:
    with pytest.raises(millrace.Closed, match="async with"):
        asyncio.run(millrace.aio.Producer(nodes).send(b""))


def test_closed_loops_and_clients_leave_no_descriptor(nodes: str) -> None:
    async def main() -> None:
        async with millrace.aio.Reader(nodes, 1, follow=True) as reader:
            with contextlib.suppress(TimeoutError):
                await reader.read(timeout=0.001)

    asyncio.run(main())
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(30):
        asyncio.run(main())
    gc.collect()
    assert len(os.listdir("/proc/self/fd")) < before + 10
