"""Records, acks, cursors, credentials and errors as plain values; times and durations."""

import copy
import multiprocessing
import operator
import pickle
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import millrace
import pytest
from conftest import fill


def copies(value: Any) -> list[Any]:
    protocols = range(pickle.HIGHEST_PROTOCOL + 1)
    pickled = [pickle.loads(pickle.dumps(value, protocol)) for protocol in protocols]
    return [*pickled, copy.copy(value), copy.deepcopy(value)]


RECORD = {"value": b"v", "key": b"k", "labels": {b"a": b"1"}, "shard": 1, "offset": 2}
RECORD |= {"epoch": 3, "timestamp_us": 1_798_358_064, "is_update": True}
CURSOR = {"name": "c", "shard": 1, "offset": 2, "epoch": 3, "lag": 4, "missed": 5}
CURSOR |= {"moved_us": 6, "trim_after": 7}
VALUES = [(millrace.Record, RECORD), (millrace.Cursor, CURSOR)]
OTHER = {bytes: b"other", str: "other", dict: {}, int: 99, bool: False}


@pytest.mark.parametrize(("kind", "fields"), [*VALUES, (millrace.Ack, {"shard": 1, "offset": 2})])
def test_values_are_constructed_compared_and_pickled(kind: Any, fields: dict[str, Any]) -> None:
    value = kind(**fields)
    assert {name: getattr(value, name) for name in fields} == fields
    assert {value, *copies(value)} == {value} and value != object()
    for name, field in fields.items():
        assert value != kind(**fields | {name: OTHER[type(field)]}), name


def test_read_record_goes_to_a_process_pool_and_back(nodes: str, shard: int) -> None:
    with millrace.Producer(nodes) as producer:
        producer.send("v", labels={"a": "1", "é": "2"}, timestamp_us=7, shard=shard)
    spawn = multiprocessing.get_context("spawn")
    with millrace.Reader(nodes, shard, cursor="c") as reader, ProcessPoolExecutor(1, spawn) as pool:
        record = next(reader)
        returned = pool.submit(operator.itemgetter(0), [record]).result()
        reader.commit(returned)
    labels = {"é": "2", "a": "1"}
    made = millrace.Record("v", labels=labels, shard=shard, epoch=record.epoch, timestamp_us=7)
    assert returned == record == made


def test_label_is_found_by_str_and_by_bytes() -> None:
    for labels in copies(millrace.Record(b"", labels={"a": "1", b"\xff": "2"}).labels):  # type: ignore[arg-type]
        assert labels == {b"a": b"1", b"\xff": b"2"} and isinstance(labels, dict)
        assert labels.get("a") == labels["a"] == labels[b"a"] == labels.copy().pop("a") == b"1"
        assert "a" in labels and "b" not in labels and labels.get("b", 0) == 0
        labels["a"] = b"3"
        assert labels.setdefault("a", b"4") == b"3" and len(labels) == 2


def test_errors_keep_their_details_in_a_pickle(nodes: str, shard: int) -> None:
    with (
        millrace.Reader(nodes, shard, offset=9) as it,
        pytest.raises(millrace.OutOfRange) as raised,
    ):
        next(it)
    for error in copies(raised.value):
        assert (type(error), str(error), error.end) == (raised.type, str(raised.value), 0)


def test_time_in_another_unit_is_refused_at_every_entrance(api: Any, nodes: str) -> None:
    now = int(time.time())
    with api.Producer(nodes) as one, api.Reader(nodes, 1) as two, api.Cursors(nodes) as three:
        entrances: list[Callable[[object], object]] = [
            lambda it: one.send(b"", timestamp_us=it),
            lambda it: one.transaction(1).push(b"", timestamp_us=it),
            lambda it: api.Reader(nodes, 1, time_us=it),
            lambda it: two.seek(time_us=it),
            lambda it: three.set(1, "a", time_us=it),
        ]
        mistakes: list[tuple[object, str]] = [
            (now, "like seconds"),
            (now * 1000, "milliseconds"),
            (now * 10**9, "nanoseconds"),
            (str(now), "like seconds"),
            (datetime.fromisoformat("2026-12-24 18:00"), "time zone"),
            ("2026-12-24T18:00:00", "time zone"),
            (datetime(1969, 1, 1, tzinfo=UTC), "1970"),
        ]
        for enter in entrances:
            for mistake, words in mistakes:
                with pytest.raises(millrace.InvalidInput, match=f"_us: .*{words}.*; fix: "):
                    enter(mistake)
            with pytest.raises(TypeError, match=r"got float; fix: .*datetime"):
                enter(time.time())


def test_times_are_stored_and_found_as_meant(api: Any, nodes: str, shard: int) -> None:
    date = datetime(2020, 12, 24, 19, 0, 0, 1, timezone(timedelta(hours=1)))
    times = {
        "1608832800us": 1_608_832_800,
        "1608832800s": 1_608_832_800_000_000,
        date: 1_608_832_800_000_001,
        "2020-12-24T18:00:00.000002Z": 1_608_832_800_000_002,
        1_608_832_800_000_003: 1_608_832_800_000_003,
    }
    with api.Producer(nodes, level="QUORUM", timeout=timedelta(minutes=1)) as producer:
        for written in times:
            producer.send(b"", timestamp_us=written, shard=shard).result(timedelta(minutes=1))
    fill(nodes, shard, 1)
    with api.Reader(nodes, shard) as reader, api.Cursors(nodes) as cursors:
        assert [record.timestamp_us for record in reader][:5] == list(times.values())
        for start, offset in (date, 2), ("2020-12-24", 1), ("1h", 5):
            reader.seek(time_us=start)
            assert next(reader).offset == cursors.set(shard, "c", time_us=start).offset == offset
