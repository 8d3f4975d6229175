"""The steps of `scripts/lab topics --table`, which says what they measure."""

import json
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from nodes import (
    PATIENCE_S,
    PROGRAMS,
    SIDE,
    SIZE,
    WORK,
    address,
    attempt,
    call,
    found_kafka,
    found_millrace,
    java,
    millrace,
    run,
    running,
    say,
    say_most,
    serve,
    serve_kafka,
    stack,
    timed,
)

KEYS, MANY_KEYS, RATE = 100_000, 10_000_000, 10_000
# A key of 8 bytes, and its value.
RECORD_BYTES = 208
MINUTES, KILL_EVERY_S, DOWN_S = 20, 180, 10
# Each turn has one cleaning at least.
TURNS, TURN_S = 3, 80

written_before: Counter[str] = Counter()


def client(*words: object) -> list[float]:
    return [float(it) for it in call(java("Table.java", *map(str, words))).split()]


def figure_of(at: str, file: str, name: str) -> int:
    lines = Path(f"/proc/{running[at].pid}/{file}").read_text().splitlines()
    return next(int(it.split()[1]) for it in lines if it.startswith(f"{name}:"))


def written_mb(at: str) -> float:
    return (written_before[at] + figure_of(at, "io", "write_bytes")) / 1e6


def disk_mb(at: str) -> float:
    """A file may vanish during the count."""
    counted = subprocess.run(["du", "-sB1", WORK / at], capture_output=True, check=False)
    return int(counted.stdout.split()[0]) / 1e6


def table_mb() -> float:
    """Without the other topics and the spare files. It is 0 while the first node starts."""
    if SIDE == "kafka":
        return max(disk_mb(f"{at}/data/table-0") for at in running)
    listed = attempt([str(PROGRAMS / "millrace"), "stream", "list", "--json"], "a", "")
    streams = map(json.loads, listed.stdout.splitlines())
    return sum(float(it["disk_bytes"]) for it in streams if it["stream"] == "table") / 1e6


def overwrite(keys: int, records: int, rate: int, each_second: Callable[[int], None]) -> None:
    words = map(str, ["write", "table", keys, 0, records, rate])
    writer = subprocess.Popen(java("Table.java", *words), stdout=subprocess.DEVNULL)
    stack.callback(writer.kill)
    began = time.monotonic()
    while writer.poll() is None:
        time.sleep(1)
        each_second(int(time.monotonic() - began))
    if writer.returncode:
        sys.exit("a record has failed")
    say("MB appended; seconds", f"{records * RECORD_BYTES / 1e6:.0f}; {time.monotonic() - began:.0f}")
    say_most("MB written", written_mb)


def read(keys: int, records: int) -> None:
    seconds, count = client("read", keys, records)
    say("a new reader has each last value: seconds; records", f"{seconds:.1f}; {count:.0f}")


def kills() -> None:
    peaks = {"on a disk": [0.0] * 4, "of the table": [0.0] * 4}
    killed: list[str] = []

    def watch(second: int) -> None:
        quarter = min(second * 4 // (MINUTES * 60), 3)
        for most, now in zip(peaks.values(), [max(map(disk_mb, running)), table_mb()]):
            most[quarter] = max(most[quarter], now)
        if second // KILL_EVERY_S > len(killed):
            at = "abc"[len(killed) % 3]
            killed.append(at)
            written_before[at] += figure_of(at, "io", "write_bytes")
            running[at].kill()
            time.sleep(DOWN_S)
            (serve_kafka if SIDE == "kafka" else serve)(at)

    records = MINUTES * 60 * RATE
    overwrite(KEYS, records, RATE, watch)
    for what, most in peaks.items():
        say(f"the most MB {what}, in each quarter", ", ".join(f"{it:.0f}" for it in most))
    say_most("MB kept", disk_mb)
    say("MB kept of the table", f"{table_mb():.0f}")
    read(KEYS, records)
    if SIDE != "kafka":
        say_most("MB of spare files", lambda at: disk_mb(f"{at}/data/spare"))
        print(millrace("stream list"))
        millrace("status --wait 120")
        millrace(f"diverge show --node {','.join(map(address, running))}")
        say("kills; the copies are equal", f"{len(killed)}; yes")


def beside() -> None:
    times: dict[str, list[float]] = {"table": [], "plain": []}
    records = TURN_S * RATE
    for turn in range(TURNS):
        for topic, p99s in times.items():
            p99s += client("write", topic, KEYS, turn * records, (turn + 1) * records, RATE)
    for topic, p99s in times.items():
        say(f"p99 beside the topic {topic}, ms", ", ".join(f"{it:.2f}" for it in p99s))
    cleaned, plain = map(statistics.median, times.values())
    say("the ratio of the medians", f"{cleaned / plain:.2f}")


def wide() -> None:
    peaks = [0.0]
    overwrite(MANY_KEYS, 3 * MANY_KEYS, 0, lambda _: peaks.extend(map(disk_mb, running)))

    def wait_for_cleaning() -> None:
        deadline = time.monotonic() + PATIENCE_S
        while max(map(disk_mb, running)) > 0.7 * max(peaks) and time.monotonic() < deadline:
            peaks.extend(map(disk_mb, running))
            time.sleep(1)

    timed("the rest of the cleaning", wait_for_cleaning)
    say_most("MB written by then", written_mb)
    say("the most MB on a disk", f"{max(peaks):.0f}")
    say_most("MB kept", disk_mb)
    say_most("the most MB of memory", lambda at: figure_of(at, "status", "VmHWM") / 1e3)
    read(MANY_KEYS, 3 * MANY_KEYS)


def main() -> None:
    (found_kafka if SIDE == "kafka" else found_millrace)()
    client("create", SIDE)
    {"kills": kills, "beside": beside, "wide": wide}[SIZE]()


run(main)
