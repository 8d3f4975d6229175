"""Uses a bucket through reduct-py, as an application would.

    clients.py URL TOKEN BUCKET answers   prints what queries return, to compare two servers
    clients.py URL TOKEN BUCKET check     asserts what only a millrace is expected to do

Exit code: 0 done, 1 an assertion or a request failed.
"""

import asyncio
import sys
from typing import Any

from reduct import Batch, Bucket, Client, RecordBatch, ReductError

SECOND = 1_000_000

CONDITIONS: list[dict[str, Any]] = [
    {"$limit": 3},
    {"$each_n": 4},
    {"$each_t": 2.5},
    {"$each_t": "3s 1000ms"},
    {"&n": {"$gt": 4}, "$limit": 3},
    {"$limit": 6, "&n": {"$gt": 4}},
    {"$each_n": 2, "$limit": 2},
    {"$limit": 2, "$each_n": 2},
    {"$and": [{"&n": {"$gt": 2}}, {"$each_n": 3}]},
    {"&gone": {"$eq": 1}},
]

PATTERNS = [["cam"], ["cam*"], ["*"], ["cam/*"], ["*", "!cam-2"], ["cam-2", "none"], ["none"]]


async def found(bucket: Bucket, entries: list[str], **options: Any) -> object:
    """The entries and times that a query returns, or its error."""
    try:
        records = bucket.query(entries, head=True, **options)
        return sorted([(record.entry, record.timestamp // SECOND) async for record in records])
    except ReductError as error:
        return error.status_code, error.message


async def answers(bucket: Bucket) -> None:
    batch = RecordBatch()
    for entry in ["cam", "cam-2", "cam/left"]:
        for n in range(1, 11):
            labels = {"n": str(n), "box": "1,2"} if n % 3 else {"n": str(n)}
            batch.add(entry, n * SECOND, f"{entry} {n}".encode(), labels=labels)
    print("written", await bucket.write_record_batch(batch))
    again = await bucket.write_record_batch(batch)
    print("again", sorted((entry, time, error.status_code)
                          for entry in again for time, error in again[entry].items()))
    update = RecordBatch()
    for entry, n in [("cam", 1), ("cam", 2), ("cam", 99), ("cam-2", 1)]:
        update.add(entry, n * SECOND, labels={"new": "yes", "box": ""})
    missed = await bucket.update_record_batch(update)
    print("missed", [(time, error.status_code) for time, error in missed["cam"].items()])
    async for record in bucket.query("cam", start=SECOND, stop=8 * SECOND):
        labels = dict(sorted(record.labels.items()))
        print(record.timestamp, record.content_type, labels, await record.read_all())
    for when in CONDITIONS:
        print(when, await found(bucket, ["cam", "cam-2"], when=when))
    print("strict", await found(bucket, ["cam"], when=CONDITIONS[-1], strict=True))
    for patterns in PATTERNS:
        print(patterns, await found(bucket, patterns, stop=3 * SECOND))


async def check_interleaved(bucket: Bucket) -> None:
    """Each value and label stays with its record, across entries and pages."""
    batch = RecordBatch()
    written = []
    for time in range(1, 91):
        entry = f"mixed/{time % 4 // 2}"
        labels = {"n": str(time)} | ({"wide": "w" * 174} if time % 3 else {})
        written.append((entry, time, labels, f"value {time}".encode()))
        batch.add(entry, time, written[-1][3], labels=labels)
    assert await bucket.write_record_batch(batch) == {}
    records = bucket.query("mixed/*")
    read = [(it.entry, it.timestamp, it.labels, await it.read_all()) async for it in records]
    assert read == written, read


async def check_spelling(bucket: Bucket) -> None:
    """A filter matches what Python writes, alone or in a batch."""
    labels: dict[str, Any] = {"anomaly": True, "deviceId": 7}
    await bucket.write("spelled", b"alone", SECOND, labels=labels)
    batch = Batch()
    batch.add(2 * SECOND, b"batched", labels=labels)
    assert await bucket.write_batch("spelled", batch) == {}
    both = [("spelled", 1), ("spelled", 2)]
    when = {"&anomaly": {"$eq": True}, "&deviceId": {"$eq": 7}}
    assert await found(bucket, ["spelled"], when=when) == both
    for time in [SECOND, 2 * SECOND]:
        await bucket.update("spelled", time, {"deviceId": "8"})
    assert await found(bucket, ["spelled"], when={"&deviceId": {"$eq": 8}}) == both


async def check_subscription(bucket: Bucket) -> None:
    """A subscription outlives a long pause between polls, and finds new entries."""
    await bucket.write("live-1", b"first", 1)
    records = bucket.subscribe("live-*", poll_interval=2.5)
    assert (await anext(records)).entry == "live-1"
    second = asyncio.ensure_future(anext(records))
    await asyncio.sleep(0.5)
    await bucket.write("live-2", b"second", 2)
    assert await (await asyncio.wait_for(second, 30)).read_all() == b"second"


async def main(url: str, token: str, name: str, task: str) -> None:
    async with Client(url, api_token=token) as client:
        bucket = await client.get_bucket(name)
        if task == "answers":
            await answers(bucket)
            return
        await check_interleaved(bucket)
        await check_spelling(bucket)
        await check_subscription(bucket)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
