"""Makes the most expensive forms of any request from its layout, so a new request needs no code.

A form fills one list of the request, or one of its texts, up to a size. Everything else is as a
client would send it, so that the port gets as far as it can.
"""

import os
import struct
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from wire import Codec, Connection, Encoded, Message, batch, layout, request, unsigned

# The port's limits: for what a connection keeps itself, for small requests, and for any request.
SIZES = [4 << 10, 16 << 10, 1 << 20]
MOST_ITEMS = 16_383
HEADER_BYTES = 200
TOPIC, GROUP, PARTITIONS = "idle", "stored", 32

# Each element replaces these with its number.
TEXT_MARK, NUMBER_MARK = b"#####", b"####"
USUAL: Message = {
    "Acks": -1,
    "MaxBytes": 1 << 30,
    "MaxWaitMs": 30_000,
    "MinBytes": 1,
    "PartitionMaxBytes": 1 << 30,
    "ProtocolType": "consumer",
    "RebalanceTimeoutMs": 60_000,
    "Records": batch([(1, None, b"tea", [])]),
    "ResourceName": TOPIC,
    "ResourceType": 2,
    "SessionTimeoutMs": 6_000,
    "Timestamp": -1,
}
FILLINGS = ["empty", "tagged", "repeated", "numbered"]


@cache
def names_by_key() -> dict[int, str]:
    jar = next(Path(os.environ["KAFKA_JARS"]).glob("kafka-clients-*.jar"))
    with zipfile.ZipFile(jar) as archive:
        names = [Path(it).stem for it in archive.namelist() if it.endswith("Request.json")]
    return {layout(it)["apiKey"]: it.removesuffix("Request") for it in names}


def offered(to: Connection) -> list[tuple[str, int]]:
    """The oldest and the newest version of each request that the port serves."""
    found = []
    for it in to.ask("ApiVersions", 3)["ApiKeys"]:
        name = names_by_key()[it["ApiKey"]]
        oldest = int(layout(f"{name}Request")["validVersions"].partition("-")[0])
        found += [(name, version) for version in {max(oldest, it["MinVersion"]), it["MaxVersion"]}]
    return sorted(found)


@dataclass(frozen=True)
class Form:
    name: str
    version: int
    # The field that is filled, after the lists that hold it. Without one: the request's own tags.
    path: tuple[str, ...]
    filling: str
    size: int

    def __str__(self) -> str:
        return f"{self.name} {self.version} {'.'.join(self.path)} {self.filling} {self.size}"


def forms_of(name: str, version: int) -> Iterator[Form]:
    codec = Codec(f"{name}Request", version)

    def fillings(of: Message, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], str]]:
        for field in codec.fields(of):
            own = (*path, field["name"])
            if field["type"].startswith("[]"):
                may_tag = codec.is_flexible and "fields" in field
                yield from ((own, it) for it in FILLINGS if it != "tagged" or may_tag)
                if "fields" in field:
                    yield from fillings(field, own)
            elif field["type"] in ("string", "bytes", "records"):
                yield own, "long"

    for path, filling in [((), "tags"), *fillings(codec.layout, ())]:
        yield from (Form(name, version, path, filling, size) for size in SIZES)


def usual(codec: Codec, field: Message, kind: str, is_numbered: bool = False) -> Any:
    """A value that the port accepts. A numbered one has marks in place of names and partitions."""
    entity = field.get("entityType")
    if kind.startswith("[]"):
        # An empty list of keys or states stands for all of them.
        is_filter = kind == "[]string" and not entity
        one = usual(codec, field, kind[2:], is_numbered)
        return [] if is_filter else [0 if one is None else one]
    if kind[0].isupper():
        values = {it["name"]: usual(codec, it, it["type"], is_numbered) for it in codec.fields(field)}
        return {name: value for name, value in values.items() if value is not None}
    if is_numbered and kind == "string":
        # With a space, it creates no topic.
        return b"no " + TEXT_MARK
    if is_numbered and kind == "int32" and field["name"].startswith(("Partition", "Index")):
        return USUAL.get(field["name"], int.from_bytes(NUMBER_MARK))
    if field["name"] in USUAL:
        return USUAL[field["name"]]
    if entity in ("topicName", "groupId"):
        return TOPIC if entity == "topicName" else GROUP
    return None


def filled(codec: Codec, field: Message, form: Form) -> Any:
    room, kind = form.size - HEADER_BYTES, field["type"][2:]
    if form.filling == "long":
        return b"x" * (room if codec.is_flexible or field["type"] != "string" else min(room, 32_000))
    nothing: Any = {} if "fields" in field else "" if kind == "string" else 0
    is_empty = form.filling in ("empty", "tagged")
    value = None if is_empty else usual(codec, field, kind, form.filling == "numbered")
    one = codec.write(field, kind, nothing if value is None else value)
    if form.filling == "tagged":
        one = one[:-1] + b"\x01\x63\x00"
    count = min(room // len(one), MOST_ITEMS)
    if form.filling != "numbered":
        return Encoded(codec.length(count, field["type"]) + one * count)
    # The first numbers name real partitions.
    each = (
        one.replace(TEXT_MARK, b"%05d" % it).replace(NUMBER_MARK, struct.pack(">i", it))
        for it in range(count)
    )
    return Encoded(codec.length(count, field["type"]) + b"".join(each))


def frame_of(form: Form) -> bytes:
    codec = Codec(f"{form.name}Request", form.version)
    body = usual(codec, codec.layout, "Request")
    holder, of = body, codec.layout
    for step in form.path:
        of = next(it for it in of["fields"] if it["name"] == step)
        if step is form.path[-1]:
            holder[step] = filled(codec, of, form)
        else:
            holder = holder[step][0]
    frame = request(form.name, form.version, body)
    if form.filling == "tags" and codec.is_flexible:
        frame = frame[4:-1] + tags((form.size - HEADER_BYTES) // 4)
        return struct.pack(">i", len(frame)) + frame
    return frame


@cache
def tags(count: int) -> bytes:
    return unsigned(count) + b"".join(unsigned(100 + it) + b"\0" for it in range(count))
