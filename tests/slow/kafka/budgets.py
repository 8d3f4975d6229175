"""Floods one node with expensive requests, and compares its real memory with its budget.

    budgets.py CASE ADDRESS PID SEED

The node has 64 MiB of kafka.memory_bytes for each of its THREADS. With CA_FILE the flood uses TLS.
Another client asks for Metadata all the time. The cases `mixed` and `known_floods` do not judge how
long that takes, so they can run on a busy machine.
"""

import gzip
import itertools
import os
import random
import re
import resource
import selectors
import socket
import ssl
import struct
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from expansive import GROUP, PARTITIONS, SIZES, TOPIC, Form, forms_of, frame_of, offered
from wire import (
    GZIP,
    PATIENCE_S,
    Connection,
    Message,
    batch,
    create,
    error_codes,
    fetch_body,
    produce_body,
    request,
    succeeding,
)

CASE, ADDRESS, PID, SEED = sys.argv[1:]
MIB = 1 << 20
THREADS = int(os.environ.get("THREADS", "1"))
BUDGET = THREADS * 64 * MIB
MOST_GROWTH = BUDGET * 3 // 2
MOST_DELAY_S = 1
POLICY_VIOLATION = 44
# What the node may open for itself during a flood: new segments, and connections to its core.
OWN_FILES = 20
# A client takes its answers, takes none, or stops before the end of its first request.
MANNERS = ["reads", "deaf", "stops"]
# A client that stops keeps the large requests of others out, and so hides what they cost.
SENDERS = MANNERS[:2]
# Too long for a connection's own memory, as that of a client with many topics.
OTHERS_METADATA: Message = {"Topics": [{"Name": TOPIC}] * 50}


def tls() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=os.environ["CA_FILE"])
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


TLS = tls() if "CA_FILE" in os.environ else None


def memory(name: str) -> int:
    found = re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{PID}/status").read_text())
    assert found, "the node has ended"
    return int(found[1]) * 1024


@dataclass
class Client:
    """It sends its request again and again."""

    frame: bytes
    manner: str
    sent: int = 0

    def send(self, to: socket.socket) -> bool:
        """Returns whether it wants to send more."""
        data = memoryview(self.frame)[self.sent % len(self.frame) :]
        self.sent += to.send(data[:-1] if self.manner == "stops" else data)
        return self.sent < (len(self.frame) - 1 if self.manner == "stops" else 2 * MIB)


def connect(manner: str) -> socket.socket:
    host, _, port = ADDRESS.rpartition(":")
    to = socket.socket()
    # Small segments keep the node's send buffer small too, so that its writes soon block.
    if manner != "reads":
        to.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
        to.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
    to.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    to.connect((host, int(port)))
    if TLS:
        to.settimeout(PATIENCE_S)
        to = TLS.wrap_socket(to, server_hostname=host)
    to.setblocking(False)
    return to


class Trial:
    def __init__(self, is_timed: bool) -> None:
        _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
        self.other, self.is_timed = Connection(ADDRESS), is_timed
        create(self.other, TOPIC, PARTITIONS)
        create(self.other, "other")
        each = [{"PartitionIndex": it, "CommittedMetadata": "x" * 4096} for it in range(PARTITIONS)]
        body = {"GroupId": GROUP, "Topics": [{"Name": TOPIC, "Partitions": each}]}
        succeeding(lambda: self.other.ask("OffsetCommit", 8, **body))
        self.before = memory("VmRSS")
        # The cap also counts memory that is reserved and never used.
        cap = memory("VmData") + 4 * BUDGET
        resource.prlimit(int(PID), resource.RLIMIT_DATA, (cap, cap))

    def fill_groups(self) -> None:
        """Commits for new groups until the port refuses one."""
        clients, names = [Connection(ADDRESS) for _ in range(100)], itertools.count()
        topics = [{"Name": "other", "Partitions": [{"PartitionIndex": 0}]}]
        while True:
            for to in clients:
                to.send("OffsetCommit", 8, GroupId=f"{next(names):01000}", Topics=topics)
            if errors := error_codes([to.receive() for to in clients]):
                break
        assert errors == {POLICY_VIOLATION}
        for to in clients:
            to.close()

    def flood(self, name: str, clients: list[Client], seconds: float) -> None:
        files = len(os.listdir(f"/proc/{PID}/fd"))
        sockets = [connect(it.manner) for it in clients]
        # The node has taken them all once it answers a later connection.
        last = Connection(ADDRESS)
        assert "ApiKeys" in last.ask("ApiVersions", 3), "the node has too few seats"
        last.close()
        with selectors.DefaultSelector() as selector:
            for to, client in zip(sockets, clients, strict=True):
                reads = selectors.EVENT_READ * (client.manner == "reads")
                selector.register(to, selectors.EVENT_WRITE | reads, client)
            delay_s = self.run(selector, time.monotonic() + seconds)
        for to in sockets:
            to.close()
        growth = memory("VmHWM") - self.before
        said = f"{name}: the node grew by {growth // MIB} MiB; Metadata took {delay_s:.2f} s"
        print(said, flush=True)
        assert growth <= MOST_GROWTH, said
        assert delay_s < MOST_DELAY_S or not self.is_timed, said
        until = time.monotonic() + PATIENCE_S
        while len(os.listdir(f"/proc/{PID}/fd")) > files + OWN_FILES:
            assert time.monotonic() < until, "clients that have gone keep their seats"
            time.sleep(0.05)

    def run(self, selector: selectors.BaseSelector, until: float) -> float:
        """Returns the longest wait for Metadata."""
        selector.register(self.other.socket, selectors.EVENT_READ)
        bodies = itertools.cycle([OTHERS_METADATA, {"Topics": None}])
        delay_s, asked_at = 0.0, time.monotonic()
        while (now := time.monotonic()) < until or self.other.unanswered:
            assert now < until + PATIENCE_S, "Metadata gets no answer"
            if not self.other.unanswered and now > asked_at + 0.05:
                asked_at = now
                self.other.send("Metadata", 12, **next(bodies))
            for key, events in selector.select(0.05):
                if key.data:
                    step(selector, key, events)
                    continue
                delay_s = max(delay_s, time.monotonic() - asked_at)
                answer = self.other.receive()
                assert TOPIC in [it["Name"] for it in answer["Topics"]], answer
        return delay_s

    def assert_serves(self) -> None:
        body = produce_body("other", batch([(1, None, b"tea", [])]))
        assert not error_codes(self.other.ask("Produce", 9, **body))
        got = self.other.ask("Fetch", 12, **fetch_body("other", 0))
        assert got["Responses"][0]["Partitions"][0]["Records"]


def step(selector: selectors.BaseSelector, key: selectors.SelectorKey, events: int) -> None:
    to, wanted = key.fileobj, key.events
    assert isinstance(to, socket.socket)
    try:
        if events & selectors.EVENT_READ and not to.recv(MIB):
            wanted = 0
        elif events & selectors.EVENT_WRITE and not key.data.send(to):
            wanted &= ~selectors.EVENT_WRITE
    except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
        pass
    except (ConnectionError, ssl.SSLError):
        wanted = 0
    if not wanted:
        selector.unregister(to)
    elif wanted != key.events:
        selector.modify(to, wanted, key.data)


def mixed() -> None:
    """Some forms of every request, all at once."""
    trial, draw = Trial(is_timed=False), random.Random(SEED)
    forms = [form for it in offered(trial.other) for form in draw.sample([*forms_of(*it)], 3)]
    clients = [Client(it, manner) for it in map(frame_of, forms) for manner in SENDERS]
    trial.flood(f"seed {SEED}", clients, 2)
    trial.assert_serves()


def every_request() -> None:
    """All forms of one request at a time."""
    trial, draw = Trial(is_timed=True), random.Random(SEED)
    requests = offered(trial.other)
    draw.shuffle(requests)
    for name, version in requests:
        frames = [frame_of(it) for it in forms_of(name, version)]
        frames += draw.choices(frames, k=max(0, 300 - len(frames)))
        clients = [Client(it, draw.choice(SENDERS)) for it in frames]
        trial.flood(f"{name} {version}", clients, 1)
    trial.assert_serves()


def floods() -> Iterator[tuple[str, list[Client]]]:
    """Those that have ended a node, or have held up other clients."""

    def many(count: int, frame: bytes, manner: str) -> list[Client]:
        return [Client(frame, manner) for _ in range(count)]

    for count, manner, form in [
        (200, "reads", Form("Fetch", 12, ("ForgottenTopicsData",), "tagged", 16 << 10)),
        (600, "reads", Form("Fetch", 12, ("Topics", "Partitions"), "repeated", 15 << 10)),
        (600, "stops", Form("Metadata", 12, ("Topics",), "repeated", 16 << 10)),
        (200, "deaf", Form("DescribeConfigs", 4, ("Resources",), "repeated", 4 << 10)),
        (200, "deaf", Form("Produce", 9, ("TopicData", "PartitionData"), "empty", 16 << 10)),
    ]:
        yield f"{form} {manner}", many(count, frame_of(form), manner)
    commits = request("OffsetFetch", 7, {"GroupId": GROUP, "Topics": None})
    yield "long commits", many(1000, commits, "deaf")
    bomb = batch([(1, None, None, [])], attributes=GZIP, body=gzip.compress(bytes(17 * MIB)))
    yield "bombs", many(100, request("Produce", 9, produce_body("other", bomb)), "reads")


def known_floods(is_timed: bool = False) -> None:
    trial = Trial(is_timed)
    for name, clients in floods():
        trial.flood(name, clients, 3 if is_timed else 0.3)
    trial.assert_serves()


def known_floods_timed() -> None:
    known_floods(is_timed=True)


def crowd() -> None:
    """Full groups, and nearly all connections. Most use their own memory to its limit."""
    trial, draw = Trial(is_timed=True), random.Random(SEED)
    trial.fill_groups()
    forms = [form for it in offered(trial.other) for form in forms_of(*it)]
    clients = [Client(frame_of(it), draw.choice(MANNERS)) for it in draw.sample(forms, 300)]
    small = draw.sample([it for it in forms if it.size == min(SIZES)], 68)
    clients += [Client(it, draw.choice(MANNERS)) for it in [*map(frame_of, small)] * 10]
    body = produce_body("other", batch([(1, None, draw.randbytes(900_000), [])]))
    for _ in range(4):
        assert not error_codes(trial.other.ask("Produce", 9, **body))
    records = request("Fetch", 12, fetch_body("other", 0, PartitionMaxBytes=4 * MIB))
    clients += [Client(records, "deaf") for _ in range(30)]
    clients = [Client(it.frame, it.manner) for it in clients for _ in range(THREADS)]
    trial.flood(f"seed {SEED}", clients, 10)
    trial.assert_serves()


def deaf_stranger() -> None:
    """The node wants a login. This client asks for versions until the node's writes block."""
    to, frames = connect("deaf"), request("ApiVersions", 3, {}) * 500
    to.settimeout(PATIENCE_S)
    to.sendall(frames)
    assert to.recv(1), "the node answers"
    to.setblocking(False)
    unsent, until = frames, time.monotonic() + PATIENCE_S
    while time.monotonic() < until:
        try:
            unsent = unsent[to.send(unsent) :] or frames
        except ssl.SSLWantWriteError:
            time.sleep(0.1)
        except (ConnectionError, ssl.SSLEOFError):
            return
    raise AssertionError("the connection is still open")


if __name__ == "__main__":
    cases: list[Callable[[], None]] = [
        mixed,
        every_request,
        crowd,
        known_floods,
        known_floods_timed,
        deaf_stranger,
    ]
    {it.__name__: it for it in cases}[CASE]()
