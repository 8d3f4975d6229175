"""Many records in one call, in both directions."""

import array
import ctypes
import importlib
import json
import subprocess
import zlib
from types import MappingProxyType
from typing import Any

import millrace
import pytest
from conftest import ENVIRONMENT, Node, program, values


def test_lists_keep_their_order_and_a_cursor_follows_them(api: Any, nodes: str, shard: int) -> None:
    sent = [b"%999d" % number for number in range(3000)]
    with api.Producer(nodes, max_held_bytes=1000) as producer:
        producer.send(sent[0], shard=shard)
        pending = producer.send_many(iter(sent[1:]), key="k", labels={"a": "b"}, shard=shard)
        assert pending.result() == [millrace.Ack(shard, it) for it in range(1, 3000)]
        assert pending.done() and producer.send_many([]).result() == []
    with api.Reader(nodes, shard, cursor="lists") as reader:
        got = [reader.read(), *reader.read_many(7)]
        assert len(got) == reader.position == 8
        reader.commit()
    with api.Reader(nodes, shard, cursor="lists") as reader:
        with pytest.raises(millrace.InvalidInput, match="max_records"):
            reader.read_many(0)
        while some := reader.read_many():
            got += some
        reader.seek(2998)
        assert reader.read_values(1) + reader.read_values() == sent[2998:]
        assert (reader.read_values(), reader.position) == ([], 3000)
    assert [(it.offset, it.value) for it in got] == list(enumerate(sent))
    assert (got[-1].key, got[-1].labels) == (b"k", {b"a": b"b"})
    assert len({it.timestamp_us for it in got[1:]}) == 2999


def test_each_key_chooses_its_shard(nodes: str) -> None:
    with millrace.Producer(nodes) as producer:
        shards = {str(it): zlib.crc32(b"%d" % it) % producer.shards for it in range(500)}
        keys = [key for key, shard in shards.items() if shard < 2]
        acks = producer.send_many(keys, keys=keys).result()
    assert {ack.shard for ack in acks} == {0, 1}
    for key, ack in zip(keys, acks, strict=True):
        with millrace.Reader(nodes, shards[key], offset=ack.offset) as reader:
            record = next(reader)
        assert record.key == record.value == key.encode()


def test_any_buffer_is_a_value_and_a_bad_list_sends_nothing(nodes: str, shard: int) -> None:
    mistakes: list[tuple[Any, dict[str, Any], type[Exception]]] = [
        ("text", {}, TypeError),
        ({"key": "value"}, {}, TypeError),
        (["a", 7], {}, TypeError),
        (["a", (ctypes.py_object * 1)(ctypes.py_object("address"))], {}, TypeError),
        (["a", bytes(2**24)], {}, millrace.TooLarge),
        (["a", "b"], {"keys": "kk"}, TypeError),
        (["a", "b"], {"keys": ["k"]}, millrace.InvalidInput),
        (["a"], {"keys": ["k", "k"]}, millrace.InvalidInput),
        (["a"], {"keys": ["k"], "key": "k"}, millrace.InvalidInput),
    ]
    with millrace.Producer(nodes) as producer:
        for bad, more, error in mistakes:
            with pytest.raises(error, match="fix: "):
                producer.send_many(bad, shard=shard, **more)
        producer.send(array.array("H", [0x6161]), shard=shard)
        producer.send_many([array.array("B", b"b"), bytearray(b"c"), "d"], shard=shard)
    with pytest.raises(millrace.Closed):
        producer.send_many(["late"], shard=shard)
    assert values(nodes, shard) == [b"aa", b"b", b"c", b"d"]


def test_addresses_and_column_names_are_never_stored(nodes: str, shard: int) -> None:
    numpy, pandas = map(importlib.import_module, ["numpy", "pandas"])
    frame = pandas.DataFrame({"item": ["tea", "milk"], "Oz": [1, 2]})
    rows = frame.to_records()
    pointers = [ctypes.c_char_p(b"a"), ctypes.c_wchar_p("a"), ctypes.pointer(ctypes.c_int())]
    numbers = [frame[["Oz"]].to_records(), numpy.array([1j])]
    lines = frame.to_json(orient="records", lines=True).splitlines()
    with millrace.Producer(nodes) as producer:
        for bad in rows, rows[0], memoryview(rows), frame.to_numpy(), *pointers:
            with pytest.raises(TypeError, match=r"addresses.*fix: "):
                producer.send(bad, shard=shard)
            with pytest.raises(TypeError, match=r"addresses.*fix: "):
                producer.send("a", key=bad, shard=shard)
        for bad in frame, rows, MappingProxyType({"a": "b"}), [numpy.datetime64("2026-12-24")]:
            with pytest.raises(TypeError, match="fix: "):
                producer.send_many(bad, shard=shard)
        with pytest.raises(TypeError, match="keys: got DataFrame"):
            producer.send_many(lines, keys=frame)
        for good in frame["item"], numbers, lines:
            producer.send_many(good, shard=shard)
    stored = values(nodes, shard)
    assert stored[:4] == [b"tea", b"milk", *(it.tobytes() for it in numbers)]
    assert [json.loads(it) for it in stored[4:]] == frame.to_dict("records")


def test_failed_lists_are_reported_with_their_records(node: Node) -> None:
    counts: list[int] = []
    it = millrace.Producer(node.address, timeout=0.2, on_failure=lambda _, n: counts.append(n))
    with it, node.paused():
        it.send_many([b""] * 100, shard=1)
        peeked = it.send_many([b""] * 20, shard=1)
        with pytest.raises(millrace.Error):
            it.flush()
        assert peeked.done()
        del peeked
    assert sum(counts) == 120


def test_each_record_of_a_list_has_its_outcome(api: Any, node: Node) -> None:
    command = [program(), "token", "new", "narrow", "--append=1"]
    token = subprocess.check_output(command, cwd=node.folder, env=ENVIRONMENT, text=True)
    credentials = millrace.Credentials(token=token)
    with api.Producer(node.address, credentials=credentials) as producer:
        keys = [str(number // 2).encode() for number in range(20 * producer.shards)]
        pending = producer.send_many(keys, keys=keys)
        with pytest.raises(millrace.UnknownOutcome):
            pending.result()
        outcomes = pending.outcomes()
        whole = producer.send_many(keys, shard=1)
        assert whole.outcomes() == whole.result()
        refused = producer.send_many([b"", b""], shard=0).outcomes()
        assert list(map(type, refused)) == [millrace.PermissionDenied] * 2
    first = min(it.offset for it in outcomes if isinstance(it, millrace.Ack))
    with millrace.Reader(node.address, 1, offset=first) as reader:
        stored = {record.offset: record.value for record in reader}
    for key, outcome in zip(keys, outcomes, strict=True):
        if zlib.crc32(key) % producer.shards == 1:
            assert stored.pop(outcome.offset) == key
        else:
            assert isinstance(outcome, millrace.PermissionDenied)
            assert "millrace token new with --append" in str(outcome)

    # Without `outcomes`, nobody has seen the cause.
    producer = api.Producer(node.address, credentials=credentials, on_failure=lambda *_: None)
    with pytest.raises(millrace.PermissionDenied), producer:
        pending = producer.send_many(keys, keys=keys)
        with pytest.raises(millrace.UnknownOutcome):
            pending.result()
