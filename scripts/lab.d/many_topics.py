"""The steps of `scripts/lab topics`, which says what they measure."""

import os
import sys
import time
from functools import partial
from pathlib import Path

from nodes import (
    INIT_FLAGS,
    PROGRAMS,
    SIDE,
    SIZE,
    address,
    attempt,
    call,
    found_kafka,
    found_millrace,
    java,
    join,
    lose,
    millrace,
    run,
    running,
    say,
    say_most,
    serve,
    timed,
)

STAR_SHARDS, DEFAULT_SHARDS = 1_024, 12
# Kafka's port closes unused connections after a minute.
SETTLE_S, IDLE_S = 70, 60


def client(*words: str) -> list[float]:
    return [float(it) for it in call(java("Topics.java", SIZE, *words)).split()]


def cpu_s(at: str) -> float:
    fields = Path(f"/proc/{running[at].pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mb(at: str) -> float:
    pages = Path(f"/proc/{running[at].pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


def idle() -> None:
    before = {at: cpu_s(at) for at in running}
    time.sleep(IDLE_S)
    say_most("percent of a core while idle", lambda at: (cpu_s(at) - before[at]) * 100 / IDLE_S)


def create_and_idle() -> None:
    seconds, failed, longest = client("create")
    say("create all topics, seconds", f"{seconds:.1f}")
    say("failed records beside that; longest wait, seconds", f"{failed:.0f}; {longest:.2f}")
    timed("ten records into each partition", lambda: client("fill"))
    time.sleep(SETTLE_S)
    idle()
    say_most("MB of memory", resident_mb)
    say_most("MB of disk", lambda at: int(call(["du", "-sB1", at]).split()[0]) / 1e6)
    say_most("open files", lambda at: len(os.listdir(f"/proc/{running[at].pid}/fd")))
    if failed:
        sys.exit("a record has failed")


def kill() -> None:
    busy, every = client("kill", str(running["c"].pid))
    say("after a kill: 100 busy partitions; all, seconds", f"{busy:.1f}; {every:.1f}")
    running.pop("c").wait()


def show_status(when: str) -> None:
    began = time.monotonic()
    lines = attempt([str(PROGRAMS / "millrace"), "status"], "a").stdout.count("\n")
    say(f"status {when}: lines; seconds", f"{lines}; {time.monotonic() - began:.1f}")


def procedures() -> None:
    """Each must leave all records readable."""
    fewest, records = client("read")
    if fewest < 12:
        sys.exit("a partition lacks records")

    def step(what: str, *commands: str, at: str = "a") -> None:
        timed(what, lambda: [millrace(it, at) for it in [*commands, "status --wait 600"]])
        if client("read") != [fewest, records]:
            sys.exit(f"{what}: the records differ")

    serve("c")
    step("the killed node returns")
    step("backup", "backup --to ../backup")
    join("d", "a")
    step("node add", f"node add {address('d')}")
    lose("c")
    join("e", "a", "--node-id 3")
    step("node replace", f"node replace 3 {address('e')}")
    lose("b")
    lose("e")
    join("f", "a", "--node-id 2")
    join("g", "a", "--node-id 3")
    step("recover", f"recover {address('f')} {address('g')} --yes")
    for at in "adfg":
        lose(at)
    timed("restore", lambda: serve("h", "--from-backup ../backup"))
    step("its start and repair", "status --wait 600", "stream repair", at="h")


def star() -> None:
    """Three nodes and a secondary of one, with all the shards that a star can have."""
    found_millrace(f"--set cluster.shards={DEFAULT_SHARDS}")
    # The last of two CPUs has two nodes already.
    cpu = f"--set cores.cpus=[{min(os.sched_getaffinity(0))}]"
    site = f"--mirror-of {address('a')} --site {address('d')} --token-file ../a/join.token"
    serve("d", site if INIT_FLAGS else f"{site} {cpu}")
    millrace(f"star add {address('d')} --yes")
    shards = STAR_SHARDS - DEFAULT_SHARDS - 1
    timed(f"create {shards} shards", lambda: millrace(f"stream create wide --shards {shards}"))
    refused = attempt([str(PROGRAMS / "millrace"), "stream", "create", "more"], "a")
    if "StarHasTooManyShards" not in refused.stderr:
        sys.exit(f"a further stream is not refused by name: {refused.stderr}")
    lines = "".join(f'{{"shard": {it}, "value": "x"}}\n' for it in range(shards))
    for at, primary in [("a", 2), ("d", 1)]:
        millrace("append --stream wide --format json", at, lines)
        timed(f"switch to site {primary}", partial(millrace, f"star switch {primary} --yes", at))
        millrace("status --wait 120", at)
    if any(millrace("read --stream wide", at).count("x") != 2 * shards for at in "ad"):
        sys.exit("a site lacks records")
    idle()
    say_most("MB of memory", resident_mb)


def main() -> None:
    if SIDE == "kafka":
        found_kafka()
        create_and_idle()
        kill()
    elif SIDE == "star":
        star()
    else:
        found_millrace()
        create_and_idle()
        show_status("with all nodes")
        kill()
        show_status("without one")
        procedures()


run(main)
