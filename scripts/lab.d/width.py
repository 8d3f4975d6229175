"""The steps of `scripts/lab width`, which says what they measure.

width.py PROGRAMS FOLDER PORT PERCENT PYTHON
"""

import filecmp
import http.client
import json
import os
import random
import resource
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

PROGRAMS, WORK = Path(sys.argv[1]), Path(sys.argv[2])
PORT, PERCENT, PYTHON = int(sys.argv[3]), int(sys.argv[4]), sys.argv[5]
SIZES = [(100, 1_000_000), (16 << 10, 10_000)]
PATIENCE_S = 300
BODY_BYTES = 1_000_000
KAFKA_PORT_ABOVE = 1_992

PYTHON_SENDS = """
import millrace, sys
with millrace.Producer(sys.argv[1], stream="python") as producer:
    while lines := sys.stdin.buffer.readlines(1 << 18):
        producer.send_many([it[:-1] for it in lines])
"""
PYTHON_READS = """
import millrace, sys
with millrace.Reader(sys.argv[1], stream="python", shard=0) as reader:
    while values := reader.read_values():
        sys.stdout.buffer.write(b"\\n".join(values) + b"\\n")
"""


def write_values(path: Path, size: int, count: int) -> None:
    draw = random.Random(size)
    words = [draw.randbytes(draw.randint(2, 5)).hex() for _ in range(2_000)]
    text = " ".join(draw.choices(words, k=50_000))
    with path.open("w") as file:
        for number in range(count):
            head, start = f'{{"id":{number},"kind":"order","note":"', draw.randrange(300_000)
            file.write(head + text[start : start + size - len(head) - 2] + '"}\n')


def cpu_s(process: subprocess.Popen[bytes]) -> float:
    threads = Path(f"/proc/{process.pid}/task").iterdir()
    return sum(int((it / "schedstat").read_text().split()[0]) for it in threads) / 1e9


def ended_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    until = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > until:
            sys.exit(f"timed out until {what}")
        time.sleep(0.2)


@dataclass
class Trial:
    """One size of records. Commands run in the folder of a node, by default the first."""

    folder: Path
    count: int
    stack: ExitStack
    nodes: list[subprocess.Popen[bytes]] = field(default_factory=list)
    gateways: list[subprocess.Popen[bytes]] = field(default_factory=list)
    rows: dict[str, tuple[float, float]] = field(default_factory=dict)
    # The records that the present step has moved.
    moved: int = 0

    def start(self, at: str, words: str) -> subprocess.Popen[bytes]:
        with (self.folder / at / "log").open("a") as log:
            command = [str(PROGRAMS / "millrace"), *words.split()]
            process = subprocess.Popen(command, cwd=self.folder / at, stdout=log, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def call(self, command: list[str], at: str = "a", read: str = "values") -> None:
        """It reads the file `read`, and writes the file `printed`."""
        (self.folder / at).mkdir(exist_ok=True)
        with (self.folder / read).open() as source, (self.folder / "printed").open("w") as sink:
            ran = subprocess.run(
                command,
                cwd=self.folder / at,
                stdin=source,
                stdout=sink,
                stderr=subprocess.PIPE,
                timeout=PATIENCE_S,
                check=False,
            )
        if ran.returncode:
            sys.exit(f"{' '.join(command)}: {ran.stderr.decode()}")

    def run(self, words: str, at: str = "a", read: str = "values") -> None:
        program, *arguments = words.split()
        self.call([str(PROGRAMS / program), *arguments], at, read)

    def serve(self, at: str) -> None:
        self.nodes.append(self.start(at, "serve"))

    def records_at(self, at: str) -> int:
        """The committed records in the first shard of that node."""
        command = [str(PROGRAMS / "millrace"), "read", "--level", "committed", "--from=-1"]
        ran = subprocess.run(
            [*command, "--format", "json"], cwd=self.folder / at, capture_output=True, check=False
        )
        return max((json.loads(it)["offset"] + 1 for it in ran.stdout.splitlines()), default=0)

    @contextmanager
    def step(self, name: str, has_client: bool = True) -> Iterator[None]:
        def used() -> tuple[float, float]:
            clients = ended_cpu_s() + sum(map(cpu_s, self.gateways))
            return clients * has_client, sum(map(cpu_s, self.nodes))

        self.moved, before = self.count, used()
        yield
        client, nodes = [(it - was) / self.moved * 1e6 for it, was in zip(used(), before)]
        self.rows[name] = client, nodes

    def check_values(self) -> None:
        if not filecmp.cmp(self.folder / "printed", self.folder / "values", shallow=False):
            sys.exit(f"{list(self.rows)[-1]}: other records have arrived than were sent")

    def check_json(self) -> None:
        with (self.folder / "printed").open() as lines, (self.folder / "values").open() as sent:
            pairs = zip(lines, sent, strict=True)
            if any(json.loads(line)["value"] != value[:-1] for line, value in pairs):
                sys.exit(f"{list(self.rows)[-1]}: other records have arrived than were sent")


def commands(trial: Trial) -> None:
    with trial.step("append"):
        trial.run("millrace append")
    with trial.step("read"):
        trial.run("millrace read")
    trial.check_values()
    with trial.step("read, JSON"):
        trial.run("millrace read --format json")
    trial.check_json()
    (trial.folder / "printed").rename(trial.folder / "lines")


def backups(trial: Trial) -> None:
    with trial.step("backup"):
        trial.run("millrace backup --to ../backup")
    with trial.step("dump"):
        trial.run("millrace dump ../backup")
    trial.check_json()
    with trial.step("restore"):
        trial.run(f"millrace init --address 127.0.0.1:{PORT + 10} --from-backup ../backup", "b")


def mirror(trial: Trial) -> None:
    """A secondary copies the first shard, and is left again."""
    own = f"127.0.0.1:{PORT + 20}"
    flags = f"--site {own} --address {own} --token-file ../a/join.token"
    trial.run(f"millrace init --mirror-of 127.0.0.1:{PORT} {flags}", "c")
    trial.serve("c")
    with trial.step("mirror", has_client=False):
        trial.run(f"millrace star add {own} --yes")
        wait_until("the mirror has all records", lambda: trial.records_at("c") == trial.count)


def json_lines(trial: Trial) -> None:
    with trial.step("append, JSON"):
        trial.run("millrace append --format json --stream json", read="lines")
    trial.run("millrace read --stream json")
    trial.check_values()


def rust(trial: Trial, size: int) -> None:
    flags = f"--record-bytes {size} --connections 1 --batch-records {BODY_BYTES // size // 4}"
    with trial.step("Rust, send"):
        trial.run(f"loadgen run --stream rust {flags} --seconds 2 --warmup 0 --json report")
        trial.moved = acked = json.loads((trial.folder / "a/report").read_text())["acked"]
    with trial.step("Rust, read"):
        trial.run(f"loadgen read --stream rust --seconds {PATIENCE_S}")
        trial.moved = acked


def python(trial: Trial) -> None:
    for name, program in [("Python, send", PYTHON_SENDS), ("Python, read", PYTHON_READS)]:
        with trial.step(name):
            trial.call([PYTHON, "-c", program, f"127.0.0.1:{PORT}"])
    trial.check_values()


def gateway(trial: Trial) -> None:
    trial.gateways.append(trial.start("a", f"gateway --listen 127.0.0.1:{PORT + 50}"))
    to = http.client.HTTPConnection("127.0.0.1", PORT + 50, timeout=PATIENCE_S)

    def ask(method: str, query: str, body: bytes | None = None) -> None:
        to.request(method, f"/v1/streams/http/shards/0?{query}", body)
        with to.getresponse() as answer, (trial.folder / "printed").open("wb") as sink:
            if answer.status != 200:
                sys.exit(f"{method} {query}: {answer.read().decode()}")
            shutil.copyfileobj(answer, sink)

    def listens() -> bool:
        try:
            to.connect()
        except ConnectionError:
            return False
        return True

    def post(name: str, query: str) -> None:
        with (trial.folder / name).open("rb") as file:
            while lines := file.readlines(BODY_BYTES // 2):
                ask("POST", query, b"".join(lines))

    wait_until("the gateway listens", listens)
    with trial.step("HTTP, append"):
        post("values", "format=lines")
    with trial.step("HTTP, read"):
        ask("GET", "format=lines")
    trial.check_values()
    with trial.step("HTTP, read, JSON"):
        ask("GET", "format=json")
    trial.check_json()
    with trial.step("HTTP, append, JSON"):
        post("lines", "format=json")
    ask("GET", f"format=lines&from={trial.count}")
    trial.check_values()


def kafka(trial: Trial) -> None:
    kcat = ["kcat", "-q", "-F", os.devnull, "-b", f"127.0.0.1:{PORT + KAFKA_PORT_ABOVE}"]
    with trial.step("kcat, produce"):
        trial.call([*kcat, "-P", "-t", "kafka", "-X", "enable.idempotence=true"])
    with trial.step("kcat, consume"):
        trial.call([*kcat, "-C", "-t", "kafka", "-e"])
    trial.check_values()


def forwarding(trial: Trial) -> None:
    """From an edge node to the bucket of a second millrace. The append counts too."""
    url, count = f"127.0.0.1:{PORT + 60}", max(trial.count // 10, 1)
    for at, above, listen in [("central", 30, url), ("edge", 40, "off")]:
        keys = f"--set cluster.shards=1 --set bucket.name={at} --set bucket.listen={listen}"
        trial.run(f"millrace init --address 127.0.0.1:{PORT + above} {keys}", at)
    with (trial.folder / "edge/millrace.toml").open("a") as file:
        file.write(f'[[forward]]\nname = "up"\nurl = "http://{url}"\nbucket = "central"\n')
    with (trial.folder / "values").open() as values, (trial.folder / "tenth").open("w") as tenth:
        tenth.writelines(next(values) for _ in range(count))
    for at in ["central", "edge"]:
        trial.serve(at)
        trial.run("millrace status --wait 60", at)
    with trial.step("forwarding", has_client=False):
        trial.run("millrace append --key camera", "edge", "tenth")
        wait_until("the target has all records", lambda: trial.records_at("central") == count)
        trial.moved = count


@contextmanager
def trial_in(folder: Path, size: int, count: int) -> Iterator[Trial]:
    folder.mkdir()
    write_values(folder / "values", size, count)
    with ExitStack() as stack:
        yield Trial(folder, count, stack)
    shutil.rmtree(folder)


def measure(size: int, count: int) -> dict[str, tuple[float, float]]:
    with trial_in(WORK / "default", size, count) as first:
        found(first)
        commands(first)
        backups(first)
        mirror(first)
        (first.folder / "lines").rename(WORK / "lines")
    with trial_in(WORK / "streams", size, count) as second:
        (WORK / "lines").rename(second.folder / "lines")
        found(second)
        for stream in ["json", "rust", "python", "http", "kafka"]:
            second.run(f"millrace stream create {stream} --shards 1")
        json_lines(second)
        rust(second, size)
        if PYTHON:
            python(second)
        gateway(second)
        kafka(second)
    with trial_in(WORK / "edge", size, count) as third:
        forwarding(third)
    return first.rows | second.rows | third.rows


def found(trial: Trial) -> None:
    keys = "--set cluster.shards=1 --set cluster.stream_shards=8"
    trial.run(f"millrace init --address 127.0.0.1:{PORT} --kafka {keys}")
    trial.serve("a")
    trial.run("millrace status --wait 60")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    small, large = [measure(size, max(count * PERCENT // 100, 1)) for size, count in SIZES]
    print("CPU us for a record    100 B: client   nodes  16 KiB: client   nodes")
    for name, (client, nodes) in small.items():
        print(f"{name:22}{client:14.2f}{nodes:8.2f}{large[name][0]:16.1f}{large[name][1]:8.1f}")
