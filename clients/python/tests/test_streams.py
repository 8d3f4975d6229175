"""Streams, readers of all shards, and the workers of the example."""

import collections
import contextlib
import json
import os
import subprocess
import sys
import time
import zlib
from pathlib import Path
from typing import Any

import millrace
import pytest
from conftest import ENVIRONMENT, Node, program, run

EXAMPLE = Path(__file__).parents[3] / "examples/orders.py"


def test_a_stream_is_created_changed_and_deleted(
    api: Any, nodes: str, operator: millrace.Credentials
) -> None:
    with api.Streams(nodes, credentials=operator) as streams:
        made = streams.create("short", 2, retention_age=60)
        assert made in streams.list() and (made.shards, made.retention_age) == (2, 60)
        with pytest.raises(millrace.AlreadyExists):
            streams.create("short", 3)
        changed = streams.set("short", retention_bytes=1 << 30, retention_age="none")
        assert (changed.retention_bytes, changed.retention_age) == (1 << 30, None)
        assert streams.grow("short", 3).shards == 3
        with api.Reader(nodes, stream="short") as reader:
            streams.delete("short")
            with pytest.raises(millrace.NotFound) as raised:
                reader.read()
            assert raised.value.shard in (0, 1, 2)


def test_a_compacted_stream_takes_a_delete(
    api: Any, nodes: str, operator: millrace.Credentials
) -> None:
    with api.Streams(nodes, credentials=operator) as streams:
        assert streams.create("prices", 1, compact=True).is_compacted
        with pytest.raises(millrace.InvalidInput):
            streams.create("limited", 1, compact=True, retention_bytes=1 << 30)
        with api.Producer(nodes, stream="prices") as producer:
            producer.send(b"", key="tea")
            producer.delete("tea")
            with pytest.raises(millrace.InvalidInput):
                producer.delete("")
        with api.Reader(nodes, stream="prices") as reader:
            assert [(it.key, it.is_delete) for it in reader] == [(b"tea", False), (b"tea", True)]
        streams.delete("prices")


def test_keys_go_to_their_shards_and_a_commit_covers_what_was_returned(
    api: Any, nodes: str, operator: millrace.Credentials
) -> None:
    keys = [f"key-{number}".encode() for number in range(10_000)]
    with millrace.Streams(nodes, credentials=operator) as streams:
        streams.create("keys", 5)
        with api.Producer(nodes, stream="keys") as producer:
            producer.send_many(keys, keys=keys)
        records = []
        for count in (1, 4_321, 5_678):
            with api.Reader(nodes, stream="keys", group="all") as reader:
                records += [next(reader) for _ in range(count)]
                reader.commit()
        assert sorted(it.value for it in records) == sorted(keys)
        assert all(it.shard == zlib.crc32(it.key) % 5 for it in records)
        streams.delete("keys")


class Service:
    """Three nodes and three workers."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self.stack = folder, stack
        founder = self.own(Node.init(folder / "0", "cluster.shards=3", "cluster.stream_shards=8"))
        others = [self.own(Node.init(folder / name, founder=founder)) for name in "12"]
        self.nodes = [founder, *others]
        self.addresses = [it.address for it in self.nodes]
        founder.retry("node", "add", *self.addresses[1:])
        self.nodes[0].retry("stream", "create", "orders", "--shards", "6")
        self.nodes[0].retry("stream", "create", "invoices")
        self.outputs: list[Path] = []
        self.workers = [self.example("bill") for _ in range(3)]

    def own(self, node: Node) -> Node:
        return self.stack.enter_context(contextlib.closing(node))

    def example(self, *words: str) -> subprocess.Popen[bytes]:
        environment = ENVIRONMENT | {"MILLRACE_NODES": ",".join(self.addresses)}
        self.outputs.append(self.folder / f"output-{len(self.outputs)}")
        with self.outputs[-1].open("w") as output:
            child = subprocess.Popen(
                [sys.executable, EXAMPLE, *words], env=environment, stdout=output
            )
        self.stack.callback(self.stack.enter_context(child).kill)
        return child

    def kill(self, worker: int) -> None:
        """Kills and restarts a worker, and the node that leads most shards of the orders."""
        lines = run(program(), "status", "--json", "--node", ",".join(self.addresses)).splitlines()
        logs = [(it["node"], log) for it in map(json.loads, lines) for log in it["shards"]]
        leaders = [node for node, log in logs if log["role"] == "leader" and "stream" in log]
        place = collections.Counter(leaders).most_common()[0][0] - 1
        assert self.workers[worker].poll() is None, "a worker has ended by itself"
        self.workers[worker].kill()
        self.nodes[place].close()
        time.sleep(0.5)
        self.nodes[place] = self.own(Node(self.nodes[place].folder, self.addresses[place]))
        self.workers[worker] = self.example("bill")

    def wait_until_committed(self) -> None:
        with millrace.Cursors(self.addresses, stream="orders") as cursors:
            deadline = time.monotonic() + 90
            while any(cursors.get(shard, "billing").lag for shard in range(6)):
                assert time.monotonic() < deadline, "the workers do not finish"
                time.sleep(0.2)

    def wait_for_invoices(self, placing: subprocess.Popen[bytes], count: int) -> None:
        assert placing.wait(60) == 0
        deadline = time.monotonic() + 90
        while len(set(self.values("invoices"))) < count:
            assert time.monotonic() < deadline, "orders are not billed"
            time.sleep(0.2)

    def values(self, stream: str) -> list[bytes]:
        with millrace.Reader(self.addresses, stream=stream, level="confirmed") as reader:
            return [record.value for record in reader]


@pytest.mark.counted
def test_the_example_bills_every_order_while_workers_and_leaders_die(tmp_path: Path) -> None:
    kills = int(os.environ.get("TEST_KILLS", "2"))
    with contextlib.ExitStack() as stack:
        service = Service(tmp_path, stack)
        began, placing = time.monotonic(), []
        for number in range(kills):
            time.sleep(max(0, began + 5 * number + 4.6 - time.monotonic()))
            placing.append(service.example("place", "5000"))
            time.sleep(0.4)
            service.kill(number % 3)
        assert all(child.wait(60) == 0 for child in placing)
        service.wait_until_committed()
        orders = set(service.values("orders"))
        invoices = [it.removeprefix(b"invoice for ") for it in service.values("invoices")]
    assert len(orders) == 5_000 * kills and set(invoices) == orders
    print(f"{kills} kills: {len(orders)} orders, {len(invoices) - len(orders)} handled twice")


@pytest.mark.counted
def test_the_example_outlives_an_outage_and_repeats_nothing_at_sigterm(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        service = Service(tmp_path, stack)
        placed = 0
        # A worker that has yet to connect would end at the outage.
        while not all(it.stat().st_size for it in service.outputs[:3]):
            placed += 100
            assert placed < 20_000, "a worker bills nothing"
            service.wait_for_invoices(service.example("place", "100"), placed)
        service.wait_until_committed()
        with service.nodes[0].paused(), service.nodes[1].paused(), service.nodes[2].paused():
            time.sleep(int(os.environ.get("TEST_OUTAGE", "2")))
        service.wait_for_invoices(service.example("place", "100"), placed + 100)
        placing = service.example("place", "30000")
        for worker in service.workers:
            time.sleep(0.3)
            worker.terminate()
            assert worker.wait(60) == 0
        service.example("bill")
        service.wait_for_invoices(placing, placed + 30_100)
        assert len(service.values("invoices")) == placed + 30_100
