"""The features, each in both interfaces."""

import contextlib
import pickle
import re
import subprocess
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import millrace
import pytest
from conftest import ENVIRONMENT, SHARDS, Node, fill, free_address, program, python, run, values


def test_record_comes_back_whole(api: Any, nodes: str, shard: int) -> None:
    value = bytes(range(256))
    with api.Producer(nodes, codec="zstd", level="leader") as producer:
        assert producer.shards == SHARDS
        labels = {"unit": "°C"}
        pending = producer.send(value, key="k", labels=labels, timestamp_us=7, shard=shard)
        ack = pending.result()
        assert pending.done() and pending.result() == ack
        assert repr(ack) == f"Ack(shard={shard}, offset=0)"
        for other in "é", bytearray(b"a"), memoryview(b"abcd")[::2], b"":
            producer.send(other, shard=shard)
    with api.Reader([nodes], shard) as reader:
        record, *others = reader
    assert (record.shard, record.offset, record.timestamp_us) == (shard, 0, 7)
    assert (record.key, record.value, record.labels) == (b"k", value, {b"unit": "°C".encode()})
    assert record.epoch > 0 and not record.is_update
    assert [it.value for it in others] == ["é".encode(), b"a", b"ac", b""]


def test_key_chooses_the_shard(api: Any, nodes: str) -> None:
    key = next(key for n in range(999) if zlib.crc32(key := b"%d" % n) % SHARDS == 1)
    with api.Producer(nodes) as producer:
        assert producer.send(b"", key=key).result().shard == 1


def test_full_producer_waits_and_keeps_the_order(api: Any, nodes: str, shard: int) -> None:
    with api.Producer(nodes, max_held_bytes=500) as producer:
        pendings = [producer.send(str(number), shard=shard) for number in range(600)]
        producer.flush()
        assert all(pending.done() for pending in pendings)
        assert [pending.result().offset for pending in pendings] == list(range(600))


def test_reader_starts_seeks_and_follows(api: Any, nodes: str, shard: int) -> None:
    with millrace.Producer(nodes) as producer:
        for number in range(5):
            producer.send(b"", timestamp_us=100 + number, shard=shard)
    with api.Reader(nodes, shard, time_us=103) as reader:
        before = reader.position
        assert [record.offset for record in reader] == [3, 4]
        assert (before, reader.read(), reader.position) == (None, None, 5)
        reader.seek(1)
        assert next(reader).offset == 1
        reader.seek()
        assert next(reader).offset == 0
        reader.seek(99)
        with pytest.raises(millrace.OutOfRange) as raised:
            next(reader)
        assert (raised.value.start, raised.value.end) == (0, 5)
    with api.Reader(nodes, shard, offset=5, follow=True) as reader:
        with pytest.raises(TimeoutError):
            reader.read(timeout=0.05)
        fill(nodes, shard, 1)
        assert reader.read(timeout=10).offset == 5


def test_transactions_and_conditions(api: Any, nodes: str, shard: int) -> None:
    with api.Producer(nodes) as producer:
        transaction = producer.transaction(shard)
        transaction.push("debit")
        transaction.push("credit", key="k")
        assert transaction.commit(if_offset=0).offset == 0
        with pytest.raises(millrace.InvalidInput):
            transaction.commit()

        transaction.push("late")
        with pytest.raises(millrace.WrongOffset) as raised:
            transaction.commit(if_offset=0)
        assert raised.value.log_end == 2

        with millrace.Reader(nodes, shard, offset=1) as reader:
            epoch = next(reader).epoch
        with pytest.raises(millrace.Truncated), api.Producer(nodes) as hasty:
            early = hasty.transaction(shard)
            early.push("early")
            early.commit(if_offset=2, if_epoch=epoch + 1)
        transaction.push("next")
        assert transaction.commit(if_offset=2, if_epoch=epoch).offset == 2
        transaction.push("plain")
        assert transaction.send().result().offset == 3

        transaction.push("pipelined")
        with pytest.raises(millrace.InvalidInput, match="stop_at_failure"):
            transaction.send(if_offset=4)
    assert values(nodes, shard) == [b"debit", b"credit", b"next", b"plain"]


def send_if(producer: Any, shard: int, offset: int) -> Any:
    transaction = producer.transaction(shard)
    transaction.push(str(offset))
    return transaction.send(if_offset=offset)


def test_failed_condition_stops_a_pipeline(api: Any, node: Node, shard: int) -> None:
    with api.Producer(node.address, stop_at_failure=True) as producer:
        with node.paused():
            first, wrong, last = [send_if(producer, shard, offset) for offset in (0, 7, 1)]
        assert first.result().offset == 0
        with pytest.raises(millrace.WrongOffset):
            wrong.result()
        with pytest.raises(millrace.Failed):
            last.result()
    assert values(node.address, shard) == [b"0"]


def test_with_raises_an_unseen_failure(api: Any, nodes: str) -> None:
    with pytest.raises(millrace.WrongOffset), api.Producer(nodes, stop_at_failure=True) as producer:
        send_if(producer, 1, 10**9)


def test_unseen_failure_outlives_seen_ones_and_many_acks(api: Any, node: Node) -> None:
    lost = (millrace.UnknownOutcome, millrace.Unavailable)
    with api.Producer(node.address, timeout=1) as producer:
        producer.send(b"", shard=1).result()
        with node.paused():
            seen = producer.send(b"", shard=1)
            producer.send(b"", shard=1)
            with pytest.raises(TimeoutError):
                seen.result(timeout=0.01)
            assert not seen.done()
            with pytest.raises(lost) as first:
                seen.result()
            with pytest.raises(lost):
                producer.send(b"", shard=1).result()
        for _ in range(1000):
            producer.send(b"", shard=1)
        with pytest.raises(lost) as second:
            producer.close()
    assert isinstance(first.value, millrace.UnknownOutcome)
    assert not isinstance(first.value, millrace.Failed)
    assert "fix: " in str(second.value)


def test_commit_covers_only_returned_records(api: Any, nodes: str, shard: int) -> None:
    fill(nodes, shard, 100)
    with api.Reader(nodes, shard, cursor="billing") as reader:
        reader.commit()
        records = [next(reader) for _ in range(3)]
        reader.commit()
        next(reader)
    with api.Reader(nodes, shard, cursor="billing", offset=50) as reader:
        assert reader.position == 3
        records = [next(reader) for _ in range(3)]
        reader.commit(records[1])
        reader.seek(90)
        reader.commit()
        with pytest.raises(millrace.InvalidInput, match="has not returned"):
            reader.commit(records[2])
    with api.Reader(nodes, shard, cursor="billing") as reader:
        assert next(reader).offset == 5
        with api.Reader(nodes, shard, cursor="billing"), pytest.raises(millrace.CursorTaken):
            reader.commit()


def test_cursors_are_listed_set_and_deleted(
    api: Any, nodes: str, shard: int, operator: millrace.Credentials
) -> None:
    fill(nodes, shard, 10)
    with api.Cursors(nodes, credentials=operator) as cursors:
        assert (cursors.list(shard), cursors.offsets(shard)) == ([], range(10))
        cursor = cursors.set(shard, "b", 4)
        assert (cursor.name, cursor.shard, cursor.offset, cursor.lag) == ("b", shard, 4, 6)
        assert cursors.get(shard, "b") == cursor
        assert cursors.set(shard, "a", "end", trim_after=3600).trim_after == 3600
        assert [(it.name, it.offset) for it in cursors.list(shard)] == [("a", 10), ("b", 4)]
        assert cursors.set(shard, "a", "start", no_trim=True).trim_after is None
        assert cursors.set(shard, "a", time_us=time.time_ns() // 1000).offset == 10
        cursors.delete(shard, "a")
        for call in cursors.get, cursors.delete:
            with pytest.raises(millrace.NotFound):
                call(shard, "a")


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    """A set of two. It holds no elections, so node 1 stays the leader without its majority."""
    addresses = [free_address(), free_address()]
    with contextlib.ExitStack() as stack:
        both = []
        for number in 1, 2:
            folder = tmp_path_factory.mktemp("pair")
            node = Node.by_hand(folder, "cluster.shards=1", addresses=addresses, number=number)
            both.append(stack.enter_context(contextlib.closing(node)))
        yield both


def test_confirmed_read_needs_a_majority(api: Any, pair: list[Node]) -> None:
    nodes = pair[0].address
    with millrace.Producer(nodes) as producer:
        offset = producer.send(b"acked").result().offset
    with (
        api.Reader(nodes, 0, offset=offset, level="confirmed") as it,
        api.Cursors(nodes) as cursors,
    ):
        assert [record.value for record in it] == [b"acked"]
        assert cursors.offsets(0, level="confirmed") == range(offset + 1)
    with (
        api.Reader(nodes, 0, offset=offset) as committed,
        api.Reader(nodes, 0, offset=offset, level="confirmed", timeout=0.5) as confirmed,
        api.Cursors(nodes, timeout=0.5) as cursors,
        pair[1].paused(),
    ):
        assert next(committed).value == b"acked"
        with pytest.raises(millrace.Unavailable):
            next(confirmed)
        with pytest.raises(millrace.Error):
            cursors.offsets(0, level="confirmed")


BAD_INPUT = [
    ("Reader(nodes, 1, level='confirmed', node=1)", millrace.InvalidInput, "leave node out"),
    ("cursors.offsets(1, level='local')", millrace.InvalidInput, "confirmed"),
    ("Producer('localhost').__enter__()", millrace.InvalidInput, "host:port"),
    ("Producer(7200)", TypeError, "nodes: got int"),
    ("Producer(nodes, level='all')", millrace.InvalidInput, "quorum"),
    ("Producer(nodes, timeout=float('nan'))", millrace.InvalidInput, "timeout: nan"),
    ("Producer(nodes, credentials='ca.pem')", TypeError, "millrace.Credentials"),
    ("Producer(nodes, on_failure='log')", TypeError, "on_failure"),
    ("Reader(nodes, 1, follow='false')", TypeError, "True or False"),
    ("producer.close(timeout=-1)", millrace.InvalidInput, "timeout: -1"),
    ("producer.send({})", TypeError, "value: got dict"),
    ("producer.send(b'', labels={'a': 1})", TypeError, "label value: got int"),
    ("producer.send(b'', shard=-1)", millrace.InvalidInput, "0 to 65535"),
    ("producer.send(b'', shard='0')", TypeError, "shard: got str"),
    ("producer.send(b'', shard=999)", millrace.NotFound, "shard 999"),
    ("producer.send(bytes(2**24))", millrace.TooLarge, "make it smaller"),
    ("producer.transaction(1).commit(if_epoch=1)", millrace.InvalidInput, "needs if_offset"),
    ("Reader(nodes, 1, offset=1, time_us=1)", millrace.InvalidInput, "only one"),
    ("Reader(nodes, 1, epoch=1)", millrace.InvalidInput, "needs offset"),
    ("Reader(nodes, 1, cursor='a b').__enter__()", millrace.InvalidInput, "cursor"),
    ("next(Reader(nodes, 999).__enter__())", millrace.NotFound, "shard 999"),
    ("reader.commit()", millrace.InvalidInput, "cursor="),
    ("reader.read(timeout=-1)", millrace.InvalidInput, "timeout: -1"),
    ("cursors.set(1, 'a')", millrace.InvalidInput, "offset or time_us"),
    ("cursors.set(1, 'a', 'first')", millrace.InvalidInput, "start"),
    ("producer.close(), producer.send(b'')", millrace.Closed, "closed"),
    ("reader.close(), next(reader)", millrace.Closed, "closed"),
    ("cursors.close(), cursors.list(0)", millrace.Closed, "closed"),
]


@pytest.mark.parametrize(("source", "kind", "text"), BAD_INPUT, ids=[it[0] for it in BAD_INPUT])
def test_bad_input_names_cause_and_fix(
    api: Any, nodes: str, source: str, kind: type[Exception], text: str
) -> None:
    with api.Producer(nodes) as one, api.Reader(nodes, 1) as two, api.Cursors(nodes) as three:
        names = {"producer": one, "reader": two, "cursors": three, "nodes": nodes}
        with pytest.raises(kind, match=text) as raised:
            eval(source, {"Producer": api.Producer, "Reader": api.Reader, **names})
    assert "; fix: " in str(raised.value)


def test_no_node_is_unavailable(api: Any) -> None:
    with pytest.raises(millrace.Unavailable), api.Producer(free_address(), connect_timeout=0.1):
        pass


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Path]]:
    """A node with TLS and access rules, and the folder of its files."""
    folder = tmp_path_factory.mktemp("secured")
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName="
    signing = {"ca": "", "node": f"{signed}IP:127.0.0.1", "app": f"{signed}DNS:app.example"}
    for name, flags in signing.items():
        command = f"{new} -subj /CN={name} -keyout {name}.key -out {name}.pem {flags}"
        subprocess.run(command.split(), cwd=folder, capture_output=True, check=True)
    access, token = folder / "access.toml", folder / "token"
    access.write_text('[app]\ncertificates = ["app.example"]\nread = true\n')
    command = f"{program()} token new sensor --file access.toml --append --status"
    token.write_bytes(subprocess.check_output(command.split(), cwd=folder, env={}))
    files = {"cert_file": "node.pem", "key_file": "node.key", "client_ca_file": "ca.pem"}
    settings = [f"tls.{key}={folder / name}" for key, name in files.items()]
    settings += ["tls.clients=require", f"access.file={access}", "access.own_user=false"]
    with contextlib.closing(Node.by_hand(folder, *settings)) as node:
        node.retry("status", "--ca-file", folder / "ca.pem", "--token-file", token)
        yield node.address, folder


def test_credentials(api: Any, secured: tuple[str, Path]) -> None:
    nodes, folder = secured
    ca, token = folder / "ca.pem", folder / "token"
    sensor = millrace.Credentials(ca_file=ca, token_file=token)
    with api.Producer(nodes, credentials=pickle.loads(pickle.dumps(sensor))) as producer:
        offset = producer.send("secret").result().offset
    app = millrace.Credentials(
        ca_file=ca, cert_file=folder / "app.pem", key_file=folder / "app.key"
    )
    with api.Reader(nodes, 0, offset=offset, credentials=app) as reader:
        assert next(reader).value == b"secret"

    sensor = millrace.Credentials(ca_file=str(ca), token=token.read_text())
    with pytest.raises(millrace.PermissionDenied), api.Reader(nodes, 0, credentials=sensor) as it:
        next(it)
    with pytest.raises(millrace.Unauthenticated, match="ca_file="), api.Producer(nodes):
        pass
    nameless = millrace.Credentials(ca_file=ca)
    with (
        pytest.raises(millrace.Error, match="token_file="),
        api.Producer(nodes, credentials=nameless),
    ):
        pass
    with pytest.raises(millrace.InvalidInput, match=r"none\.pem"):
        millrace.Credentials(ca_file=folder / "none.pem")
    with pytest.raises(millrace.InvalidInput, match="all three"):
        millrace.Credentials(cert_file=ca)


def test_credentials_come_from_the_environment(
    api: Any, node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The token has fewer rights than the node's own user, so a refusal shows that it was sent."""
    command = [program(), "token", "new", "found", "--append=1"]
    token = tmp_path / "found.token"
    token.write_bytes(subprocess.check_output(command, cwd=node.folder, env=ENVIRONMENT))
    monkeypatch.setenv("MILLRACE_TOKEN_FILE", str(token))
    with api.Producer(node.address) as producer:
        producer.send(b"", shard=1).result()
        with pytest.raises(millrace.PermissionDenied):
            producer.send(b"", shard=0).result()
    with pytest.raises(millrace.PermissionDenied), api.Reader(node.address, 1) as reader:
        next(reader)
    with pytest.raises(millrace.PermissionDenied), api.Cursors(node.address) as cursors:
        cursors.list(1)
    monkeypatch.setenv("MILLRACE_TOKEN_FILE", str(tmp_path / "missing"))
    with pytest.raises(millrace.InvalidInput, match="missing"), api.Reader(node.address, 1):
        pass
    monkeypatch.setenv("MILLRACE_TOKEN_FILE", str(node.folder / "operator.token"))
    with api.Streams(node.address) as streams:
        streams.create("by-token")
        streams.delete("by-token")


def test_examples_of_the_manual_run(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(node.folder)
    page = (Path(__file__).parents[3] / "docs" / "clients" / "python.md").read_text()
    examples = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    assert len(examples) >= 4
    printed = python("\n".join(examples).replace("127.0.0.1:7100", node.address))
    assert printed.startswith("[b'hello']\n[b'world']\n")


def test_version_is_that_of_the_program() -> None:
    assert millrace.__version__ in run(program(), "--version").split()
