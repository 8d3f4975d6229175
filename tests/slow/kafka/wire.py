"""A raw client of Kafka's protocol. It takes the layout of every message from Kafka's own jar.

So it shares no code and no assumption with the port. Messages are dictionaries with Kafka's field
names. A field that a version lacks is left out, and a missing one gets its default.
"""

import gzip
import io
import json
import os
import re
import socket
import struct
import time
import zipfile
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

Message = dict[str, Any]
# Time, key, value and headers.
Record = tuple[int, bytes | None, bytes | None, list[tuple[bytes, bytes | None]]]

NUMBERS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q"}
PATIENCE_S = 60
GZIP = 1


@cache
def layout(name: str) -> Message:
    jar = next(Path(os.environ["KAFKA_JARS"]).glob("kafka-clients-*.jar"))
    with zipfile.ZipFile(jar) as archive:
        text = archive.read(f"common/message/{name}.json").decode()
    found: Message = json.loads(re.sub(r"(?m)^\s*//.*$", "", text))
    return found


def is_within(version: int, versions: str) -> bool:
    if versions == "none":
        return False
    least, _, most = versions.rstrip("+").partition("-")
    return int(least) <= version and (versions.endswith("+") or version <= int(most or least))


def unsigned(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + unsigned(number >> 7)


def signed(number: int) -> bytes:
    return unsigned(number << 1 ^ number >> 63)


class Source(io.BytesIO):
    def number(self, form: str) -> Any:
        return struct.unpack(">" + form, self.read(struct.calcsize(form)))[0]

    def unsigned(self) -> int:
        byte = self.read(1)[0]
        return byte if byte < 128 else byte & 127 | self.unsigned() << 7

    def signed(self) -> int:
        zigzag = self.unsigned()
        return zigzag >> 1 ^ -(zigzag & 1)

    def field(self) -> bytes | None:
        length = self.signed()
        return None if length < 0 else self.read(length)


class Encoded(bytes):
    """A value that is written as it is."""


class Codec:
    """One version of one message."""

    def __init__(self, name: str, version: int) -> None:
        self.layout, self.version = layout(name), version
        self.is_flexible = is_within(version, self.layout["flexibleVersions"])

    def fields(self, of: Message) -> list[Message]:
        all_fields: list[Message] = of["fields"]
        present = [it for it in all_fields if is_within(self.version, it["versions"])]
        return [it for it in present if "tag" not in it]

    def length(self, length: int, kind: str) -> bytes:
        if self.is_flexible:
            return unsigned(length + 1)
        return struct.pack(">h" if kind == "string" else ">i", length)

    def write(self, field: Message, kind: str, value: Any) -> bytes:
        if isinstance(value, Encoded):
            return value
        if kind in NUMBERS:
            return struct.pack(">" + NUMBERS[kind], value)
        if kind == "uuid":
            return bytes(value)
        if value is None:
            return self.length(-1, kind)
        if kind.startswith("[]"):
            items = b"".join(self.write(field, kind[2:], it) for it in value)
            return self.length(len(value), kind) + items
        if kind in ("string", "bytes", "records"):
            data = value.encode() if isinstance(value, str) else bytes(value)
            return self.length(len(data), kind) + data
        unknown = set(value) - {it["name"] for it in field["fields"]}
        assert not unknown, f"{kind} has no {unknown}"
        parts = [
            self.write(it, it["type"], value.get(it["name"], default(it)))
            for it in self.fields(field)
        ]
        return b"".join(parts) + bytes(self.is_flexible)

    def read(self, field: Message, kind: str, source: Source) -> Any:
        if kind in NUMBERS:
            return source.number(NUMBERS[kind])
        if kind == "uuid":
            return source.read(16)
        if kind[0].isupper():
            found = {it["name"]: self.read(it, it["type"], source) for it in self.fields(field)}
            for _ in range(source.unsigned() if self.is_flexible else 0):
                source.unsigned()
                source.read(source.unsigned())
            return found
        form = "h" if kind == "string" else "i"
        length = source.unsigned() - 1 if self.is_flexible else source.number(form)
        if length < 0:
            nullable = field.get("nullableVersions", "none")
            assert is_within(self.version, nullable), f"{field['name']} must not be null"
            return None
        if kind.startswith("[]"):
            return [self.read(field, kind[2:], source) for _ in range(length)]
        return source.read(length).decode() if kind == "string" else source.read(length)


def default(field: Message) -> Any:
    kind, given = field["type"], str(field.get("default", "")).lower()
    if kind in NUMBERS:
        return given == "true" if kind == "bool" else int(given or "0", 0)
    return None if given == "null" else bytes(16) if kind == "uuid" else b""


def request(name: str, version: int, body: Message) -> bytes:
    """A whole frame."""
    codec = Codec(f"{name}Request", version)
    head = struct.pack(">hhih", codec.layout["apiKey"], version, 7, 3) + b"raw"
    data = head + bytes(codec.is_flexible) + codec.write(codec.layout, "Request", body)
    return struct.pack(">i", len(data)) + data


class Connection:
    # If it is set, it gets the requests of all connections.
    recorded: list[bytes] | None = None

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.unanswered: list[tuple[str, int]] = []

    def send(self, name: str, version: int, **body: Any) -> None:
        frame = request(name, version, body)
        if self.recorded is not None:
            self.recorded.append(frame)
        self.socket.sendall(frame)
        self.unanswered.append((name, version))

    def receive(self) -> Message:
        """The next answer, or {"Closed": True}."""
        name, version = self.unanswered.pop(0)
        try:
            length = self.input.read(4)
        except ConnectionResetError:
            length = b""
        if not length:
            return {"Closed": True}
        source = Source(self.input.read(int.from_bytes(length, "big")))
        codec = Codec(f"{name}Response", version)
        assert source.number("i") == 7
        source.read(codec.is_flexible and name != "ApiVersions")
        answer: Message = codec.read(codec.layout, "Response", source)
        assert not source.read(), f"{name} {version} has bytes after its end"
        return answer

    def ask(self, name: str, version: int, **body: Any) -> Message:
        self.send(name, version, **body)
        return self.receive()

    def close(self) -> None:
        self.input.close()
        self.socket.close()


def error_codes(answer: Any) -> set[int]:
    """Those at any depth."""
    if isinstance(answer, dict):
        return {answer.get("ErrorCode", 0)} - {0} | error_codes(list(answer.values()))
    return set().union(*map(error_codes, answer)) if isinstance(answer, list) else set()


def until(holds: Callable[[Message], bool], ask: Callable[[], Message]) -> Message:
    deadline = time.monotonic() + PATIENCE_S
    while not holds(answer := ask()):
        assert time.monotonic() < deadline, f"the answer stays {answer}"
        time.sleep(0.05)
    return answer


def succeeding(ask: Callable[[], Message]) -> Message:
    return until(lambda it: not error_codes(it), ask)


@cache
def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


def crc32c(data: bytes) -> int:
    table, crc = [crc_of_byte(it) for it in range(256)], 0xFFFFFFFF
    for byte in data:
        crc = table[crc & 255 ^ byte] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def field(data: bytes | None) -> bytes:
    return signed(-1) if data is None else signed(len(data)) + data


def batch(records: list[Record], producer: tuple[int, int, int] = (-1, -1, -1), **lie: Any) -> bytes:
    """`lie` replaces attributes, count, last, base, magic, largest or body."""
    body, first = b"", records[0][0]
    for index, (at, key, value, headers) in enumerate(records):
        one = b"\0" + signed(at - first) + signed(index) + field(key) + field(value)
        pairs = b"".join(field(name) + field(data) for name, data in headers)
        body += field(one + signed(len(headers)) + pairs)
    attributes, count = lie.get("attributes", 0), lie.get("count", len(records))
    body = lie.get("body", gzip.compress(body) if attributes & 7 == GZIP else body)
    times = first, lie.get("largest", max(it[0] for it in records))
    last = lie.get("last", count - 1)
    rest = struct.pack(">hiqqqhii", attributes, last, *times, *producer, count) + body
    head = lie.get("base", 0), len(rest) + 9, -1, lie.get("magic", 2), crc32c(rest)
    return struct.pack(">qiibI", *head) + bytes(rest)


def records_in(data: bytes) -> list[tuple[int, Record]]:
    """The records of all whole batches, with their offsets."""
    found: list[tuple[int, Record]] = []
    while len(data) >= 12 and len(data) >= (end := 12 + int.from_bytes(data[8:12], "big")):
        base, crc, attributes, first, count = struct.unpack_from(">q9xIh4xq22xi", data)
        assert crc == crc32c(data[21:end]), "the CRC does not match"
        source = Source(gzip.decompress(data[61:end]) if attributes & 7 else data[61:end])
        for _ in range(count):
            one = Source((source.field() or b"")[1:])
            at, offset = first + one.signed(), base + one.signed()
            key, value = one.field(), one.field()
            headers = [(one.field() or b"", one.field()) for _ in range(one.signed())]
            found.append((offset, (at, key, value, headers)))
        data = data[end:]
    return found


def produce_body(topic: str, data: bytes, partition: int = 0, acks: int = -1) -> Message:
    partitions = [{"Index": partition, "Records": data}]
    topics = [{"Name": topic, "PartitionData": partitions}]
    return {"Acks": acks, "TimeoutMs": 30_000, "TopicData": topics}


def fetch_body(topic: str, offset: int, **more: Any) -> Message:
    partitions = [{"FetchOffset": offset, "PartitionMaxBytes": 1 << 20, **more}]
    return {"ReplicaId": -1, "MinBytes": 1, "Topics": [{"Topic": topic, "Partitions": partitions}]}


def create(connection: Connection, topic: str, partitions: int = 1) -> None:
    """Creates a topic at a single broker, and waits until it is served."""
    topics = [{"Name": topic, "NumPartitions": partitions, "ReplicationFactor": 1}]
    answer = connection.ask("CreateTopics", 7, Topics=topics, timeoutMs=30_000)
    assert not error_codes(answer), answer
    for partition in range(partitions):
        body = fetch_body(topic, 0, Partition=partition)
        succeeding(partial(connection.ask, "Fetch", 12, **body))
