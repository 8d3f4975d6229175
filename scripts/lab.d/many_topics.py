"""The steps of `scripts/lab topics`, which says what they measure.

many_topics.py PROGRAMS FOLDER PORT TOPICS JARS SIDE [FLAG OF INIT]...
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

PROGRAMS, WORK = Path(sys.argv[1]), Path(sys.argv[2])
PORT, TOPICS, JARS, SIDE = int(sys.argv[3]), sys.argv[4], sys.argv[5], sys.argv[6]
INIT_FLAGS = " ".join(sys.argv[7:])
PATIENCE_S = 900
KAFKA_PORT_ABOVE = 1_992
STAR_SHARDS, DEFAULT_SHARDS = 1_024, 12
# Kafka's port closes unused connections after a minute.
SETTLE_S, IDLE_S = 70, 60
JAVA = ["java", "-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
JAVA += ["-cp", f"{JARS}/*"]

stack = ExitStack()
running: dict[str, subprocess.Popen[bytes]] = {}


def say(what: str, figure: str) -> None:
    print(f"{what:58}{figure}", flush=True)


def attempt(command: list[str], at: str, lines: str = "") -> subprocess.CompletedProcess[str]:
    (WORK / at).mkdir(exist_ok=True)
    return subprocess.run(
        command,
        cwd=WORK / at,
        input=lines,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )


def call(command: list[str], at: str = ".", lines: str = "") -> str:
    ran = attempt(command, at, lines)
    if ran.returncode:
        sys.exit(f"{' '.join(command)}: {ran.stdout[-3000:]}{ran.stderr[-3000:]}")
    return ran.stdout


def start(command: list[str], at: str) -> None:
    with (WORK / at / "log").open("a") as log:
        running[at] = subprocess.Popen(command, cwd=WORK / at, stdout=log, stderr=log)
    stack.callback(running[at].wait)
    stack.callback(running[at].kill)


def lose(at: str) -> None:
    running[at].kill()
    running.pop(at).wait()
    shutil.rmtree(WORK / at)


def port_of(at: str) -> int:
    return PORT + 20 * (ord(at) - ord("a"))


def address(at: str) -> str:
    return f"127.0.0.1:{port_of(at)}"


def client(*words: str) -> list[float]:
    brokers = ",".join(f"127.0.0.1:{port_of(it) + KAFKA_PORT_ABOVE}" for it in running)
    source = str(Path(__file__).with_name("Topics.java"))
    return [float(it) for it in call([*JAVA, source, brokers, TOPICS, *words]).split()]


def millrace(words: str, at: str = "a", lines: str = "") -> str:
    return call([str(PROGRAMS / "millrace"), *words.split()], at, lines)


def serve(at: str, init: str = "") -> None:
    if init:
        millrace(f"init --address {address(at)} {init} {INIT_FLAGS}", at)
    start([str(PROGRAMS / "millrace"), "serve"], at)


def join(at: str, founder: str, more: str = "") -> None:
    serve(at, f"--join {address(founder)} --token-file ../{founder}/join.token {more}")


def timed(what: str, step: Callable[[], object]) -> None:
    began = time.monotonic()
    step()
    say(f"{what}, seconds", f"{time.monotonic() - began:.1f}")


def found_millrace(flags: str = "--kafka") -> None:
    serve("a", flags)
    millrace("status --wait 120")
    for at in "bc":
        join(at, "a")
    millrace(f"node add {address('b')} {address('c')}")
    millrace("status --wait 120")


def found_kafka() -> None:
    """With the heap of Kafka's start script, and otherwise its defaults."""
    voters = ",".join(f"{id}@{address(at)}" for id, at in enumerate("abc"))
    for id, at in enumerate("abc"):
        (WORK / at).mkdir()
        (WORK / at / "settings").write_text(
            f"node.id={id}\nlog.dirs=data\nprocess.roles=broker,controller\n"
            f"controller.quorum.voters={voters}\ncontroller.listener.names=CONTROLLER\n"
            f"listeners=PLAINTEXT://127.0.0.1:{port_of(at) + KAFKA_PORT_ABOVE},"
            f"CONTROLLER://{address(at)}\nmin.insync.replicas=2\n"
        )
        storage = "kafka.tools.StorageTool format --cluster-id bWlsbHJhY2UtYmVuY2gtMQ -c settings"
        call([*JAVA, *storage.split()], at)
        start([*JAVA, "-Xms1G", "-Xmx1G", "kafka.Kafka", "settings"], at)
    time.sleep(30)


def cpu_s(at: str) -> float:
    fields = Path(f"/proc/{running[at].pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mb(at: str) -> float:
    pages = Path(f"/proc/{running[at].pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


def say_most(what: str, of: Callable[[str], float]) -> None:
    say(f"{what}, on the node with the most", f"{max(map(of, running)):.0f}")


def create_and_idle() -> None:
    seconds, failed, longest = client("create")
    say("create all topics, seconds", f"{seconds:.1f}")
    say("failed records beside that; longest wait, seconds", f"{failed:.0f}; {longest:.2f}")
    timed("ten records into each partition", lambda: client("fill"))
    time.sleep(SETTLE_S)
    before = {at: cpu_s(at) for at in running}
    time.sleep(IDLE_S)
    say_most("percent of a core while idle", lambda at: (cpu_s(at) - before[at]) * 100 / IDLE_S)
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
    serve("d", f"--mirror-of {address('a')} --site {address('d')} --token-file ../a/join.token")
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
    say_most("MB of memory", resident_mb)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with stack:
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
