"""Compares both Python interfaces with the Rust client, in interleaved rounds.

Each client sends records of 100 bytes to shard 0 and reads them back: one in each call, or in lists
of 1,000. The times include connecting. Nothing else may append to that shard.
"""

import argparse
import asyncio
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Sequence

import millrace

VALUE = b"x" * 100
LIST = 1000
PARTS = {"send": slice(0, 1), "read": slice(1, 2), "both": slice(0, 2)}


def rust(program: str, nodes: str, records: int, *calls: str) -> list[float]:
    return [float(subprocess.check_output([program, nodes, str(records), it])) for it in calls]


def lists(nodes: str, records: int) -> tuple[float, float]:
    start = time.perf_counter()
    with millrace.Producer(nodes) as producer:
        first = producer.send(VALUE, shard=0)
        for done in range(1, records, LIST):
            producer.send_many([VALUE] * min(LIST, records - done), shard=0)
    sent = time.perf_counter()
    size = 0
    with millrace.Reader(nodes, shard=0, offset=first.result().offset) as reader:
        while some := reader.read_values(LIST):
            for value in some:
                size += len(value)
    assert size == records * len(VALUE)
    return sent - start, time.perf_counter() - sent


def blocking(nodes: str, records: int) -> tuple[float, float]:
    start = time.perf_counter()
    with millrace.Producer(nodes) as producer:
        first = producer.send(VALUE, shard=0)
        for _ in range(1, records):
            producer.send(VALUE, shard=0)
    sent = time.perf_counter()
    size = 0
    with millrace.Reader(nodes, shard=0, offset=first.result().offset) as reader:
        for record in reader:
            size += len(record.value)
    assert size == records * len(VALUE)
    return sent - start, time.perf_counter() - sent


async def aio(nodes: str, records: int) -> tuple[float, float]:
    start = time.perf_counter()
    async with millrace.aio.Producer(nodes) as producer:
        first = await producer.send(VALUE, shard=0)
        for _ in range(1, records):
            await producer.send(VALUE, shard=0)
    sent = time.perf_counter()
    size = 0
    async with millrace.aio.Reader(nodes, shard=0, offset=(await first).offset) as reader:
        async for record in reader:
            size += len(record.value)
    assert size == records * len(VALUE)
    return sent - start, time.perf_counter() - sent


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes")
    parser.add_argument("program", help="the program built from compare.rs")
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=9)
    flags = parser.parse_args()

    load = (flags.nodes, flags.records)
    times = defaultdict[str, list[Sequence[float]]](list)
    for _ in range(flags.rounds):
        times["Rust"].append(rust(flags.program, *load, "send", "next_record"))
        times["Rust bulk"].append(rust(flags.program, *load, "send_many", "next_batch"))
        times["lists"].append(lists(*load))
        times["blocking"].append(blocking(*load))
        times["asyncio"].append(asyncio.run(aio(*load)))

    print("median seconds, and the ratio to Rust in the same round: median (least to most)")
    for name, rounds in times.items():
        print(f"{name:9}", end="")
        for title, part in PARTS.items():
            seconds = [sum(one[part]) for one in rounds]
            ratios = [own / sum(one[part]) for own, one in zip(seconds, times["Rust"], strict=True)]
            print(
                f"  {title} {statistics.median(seconds):.3f} s, {statistics.median(ratios):.1f}x"
                f" ({min(ratios):.1f} to {max(ratios):.1f})",
                end="",
            )
        print()


if __name__ == "__main__":
    main()
