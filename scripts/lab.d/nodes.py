"""Starts the nodes or brokers of `scripts/lab topics`, and drives them.

Its programs take: PROGRAMS FOLDER PORT SIZE JARS SIDE [FLAG OF INIT]...
"""

import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

PROGRAMS, WORK = Path(sys.argv[1]), Path(sys.argv[2])
PORT, SIZE, JARS, SIDE = int(sys.argv[3]), sys.argv[4], sys.argv[5], sys.argv[6]
INIT_FLAGS = " ".join(sys.argv[7:])
PATIENCE_S = 900
KAFKA_PORT_ABOVE = 1_992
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


def java(source: str, *words: str) -> list[str]:
    """A client beside this file, which gets the running brokers first."""
    brokers = ",".join(f"127.0.0.1:{port_of(it) + KAFKA_PORT_ABOVE}" for it in running)
    return [*JAVA, str(Path(__file__).with_name(source)), brokers, *words]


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


def serve_kafka(at: str) -> None:
    """With the heap of Kafka's start script, and otherwise its defaults."""
    start([*JAVA, "-Xms1G", "-Xmx1G", "kafka.Kafka", "settings"], at)


def found_kafka() -> None:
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
        serve_kafka(at)
    time.sleep(30)


def say_most(what: str, of: Callable[[str], float]) -> None:
    say(f"{what}, on the node with the most", f"{max(map(of, running)):.0f}")


def run(steps: Callable[[], None]) -> None:
    """Ends all processes afterwards, also at SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with stack:
        steps()
