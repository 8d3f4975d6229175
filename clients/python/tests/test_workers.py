"""`receive` and `done`, and the older calls in a group."""

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import millrace
import pytest
from conftest import Node

VALUES = [b"%04d" % number for number in range(4_000)]


@pytest.fixture
def jobs(nodes: str, operator: millrace.Credentials) -> Iterator[millrace.Producer]:
    """A stream of two shards, each with one batch."""
    with millrace.Streams(nodes, credentials=operator) as streams:
        streams.create("jobs", 2)
        with millrace.Producer(nodes, stream="jobs") as producer:
            producer.send_many(VALUES, keys=VALUES).result()
            yield producer
        streams.delete("jobs")


pytestmark = pytest.mark.usefixtures("jobs")


def work_off(reader: Any) -> list[bytes]:
    found = []
    while records := reader.receive():
        found += records.values()
        reader.done()
    return found


def test_a_failed_handler_skips_and_repeats_nothing(api: Any, nodes: str) -> None:
    found, tries = [], 0
    with api.Reader(nodes, stream="jobs", group="g") as reader:
        while records := reader.receive():
            for record in records:
                tries += 1
                if tries % 300 == 0:
                    reader.rewind()
                    break
                found.append(record.value)
                reader.done_through(record)
    with api.Reader(nodes, stream="jobs", group="g") as reader:
        assert sorted(found + work_off(reader)) == VALUES


def test_done_takes_no_record(api: Any, nodes: str) -> None:
    with api.Reader(nodes, stream="jobs", group="g") as reader:
        records = reader.read_many(10)
        for wrong in records[-1], records, None:
            with pytest.raises(TypeError, match=r"handled\(record\).*done_through\(record\)"):
                reader.done(wrong)
        with pytest.raises(TypeError, match="takes no record"):
            reader.done(record=records[-1])
        with pytest.raises(TypeError, match="one record"):
            reader.done_through(None)
    with api.Reader(nodes, stream="jobs", group="g") as reader:
        assert sorted(work_off(reader)) == VALUES


def test_a_worker_commits_one_record_and_seeks_in_its_shard(api: Any, nodes: str) -> None:
    with api.Reader(nodes, stream="jobs", group="g") as reader:
        last = reader.read_many(10)[4]
        reader.commit(last)
        reader.seek(5, shard=last.shard)
        assert len(list(reader)) == len(VALUES) - 5
    with api.Reader(nodes, stream="jobs", group="g", begin="end") as reader:
        assert len(work_off(reader)) == len(VALUES) - 5
        bookmark = reader.bookmark
    assert reader.bookmark == bookmark != "start"


def test_a_join_inside_a_batch_repeats_nothing(nodes: str) -> None:
    settings: Any = {"stream": "jobs", "group": "g", "follow": True}
    with millrace.Reader(nodes, **settings) as first:
        found = [next(first).value]
        with millrace.Reader(nodes, **settings) as second:
            deadline = time.monotonic() + 90
            while len(found) < len(VALUES) and time.monotonic() < deadline:
                for reader in (first, second):
                    with contextlib.suppress(TimeoutError):
                        found += reader.read_values(10, timeout=0.02)
                        reader.commit()
    assert sorted(found) == VALUES


def test_a_bookmark_resumes_and_stop_ends_a_wait(api: Any, nodes: str) -> None:
    with api.Reader(nodes, stream="jobs", max_records=7) as reader:
        found, bookmark = reader.receive().values(), reader.bookmark
    with api.Reader(nodes, stream="jobs", begin=bookmark) as reader:
        assert len(found) == 7 and sorted(found + work_off(reader)) == VALUES
    with api.Reader(nodes, stream="jobs", begin="end", follow=True) as reader:
        with pytest.raises(TimeoutError):
            reader.receive(timeout=0.05)
        threading.Timer(0.1, reader.stop).start()
        assert not reader.receive()


@pytest.mark.parametrize("only", [None, 0])
def test_a_call_that_timed_out_leaves_no_stale_end(
    api: Any, node: Node, jobs: millrace.Producer, only: int | None
) -> None:
    with api.Reader(node.address, only, stream="jobs", level="confirmed") as reader:
        work_off(reader)
        with node.paused(), pytest.raises(TimeoutError):
            reader.read(timeout=0.2)
        time.sleep(0.2)
        jobs.send(b"late", shard=0).result()
        assert reader.read().value == b"late"


def test_every_thread_of_a_shared_reader_hears_the_end(node: Node) -> None:
    with (
        millrace.Reader(node.address, stream="jobs", begin="end") as reader,
        ThreadPoolExecutor(4) as pool,
    ):
        with node.paused():
            reads = [pool.submit(reader.read, timeout=30) for _ in range(4)]
            time.sleep(0.1)
        assert [it.result() for it in reads] == [None] * 4
