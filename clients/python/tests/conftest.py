"""Starts real nodes, and lets one test body drive both interfaces."""

import asyncio
import contextlib
import functools
import inspect
import itertools
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import millrace
import pytest

# A node refuses variables with this prefix that it does not know.
ENVIRONMENT = {name: it for name, it in os.environ.items() if not name.startswith("MILLRACE_")}
ENVIRONMENT["MILLRACE_SYSTEM_CONFIG"] = ""
SHARDS = 64


def program() -> str:
    if "MILLRACE_BIN" not in os.environ:
        pytest.exit("MILLRACE_BIN is not set; fix: set it to the path of the program millrace", 2)
    return os.environ["MILLRACE_BIN"]


def run(*command: str | Path) -> str:
    """Runs a command that must succeed and print nothing to standard error."""
    done = subprocess.run(
        command, env=ENVIRONMENT, capture_output=True, text=True, timeout=30, check=False
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout


def python(source: str, *arguments: str) -> str:
    return run(sys.executable, "-c", source, *arguments)


def free_address() -> str:
    """An unused port below those that the kernel gives to outgoing connections."""
    while True:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", random.randrange(20_000, 32_000)))
            return f"127.0.0.1:{probe.getsockname()[1]}"


def setting_flags(*settings: str) -> list[str]:
    return [word for it in ("log.segment_bytes=4194304", *settings) for word in ("--set", it)]


class Node:
    """A running node. Without flags, it uses the files that `millrace init` left in its folder."""

    def __init__(self, folder: Path, address: str, *flags: str) -> None:
        self.folder, self.address, self.output = folder, address, folder / "node.log"
        with self.output.open("w") as output:
            self.process = subprocess.Popen(
                [program(), "serve", *flags],
                cwd=folder,
                env=ENVIRONMENT,
                stdout=output,
                stderr=output,
            )

    @staticmethod
    def init(folder: Path, *settings: str, founder: Node | None = None) -> Node:
        """Founds a cluster, or prepares a node that `node add` can add to the founder's."""
        address = free_address()
        flags = setting_flags(f"node.admin={free_address()}", "cores.count=1", *settings)
        if founder:
            flags += ["--join", founder.address, "--token-file", str(founder.folder / "join.token")]
        run(program(), "init", "--address", address, "--config", folder / "millrace.toml", *flags)
        return Node(folder, address)

    @staticmethod
    def by_hand(
        folder: Path, *settings: str, addresses: Sequence[str] = (), number: int = 1
    ) -> Node:
        """A cluster of one node, or the node `number` of the set `addresses`, without `init`."""
        addresses = addresses or [free_address()]
        flags = ["--node-id", str(number), "--cluster-id", "1", "--data-dir", str(folder / "data")]
        for node, address in enumerate(addresses, 1):
            flags += ["--nodes", f"{node}={address}"]
        if not (folder / "data").exists():
            flags.append("--new-cluster")
        return Node(folder, addresses[number - 1], *flags, *setting_flags(*settings))

    def retry(self, *arguments: str | Path) -> None:
        """Repeats a command of millrace until the node is ready for it."""
        command = [program(), *arguments, "--node", self.address]
        deadline = time.monotonic() + 30
        while True:
            done = subprocess.run(
                command, cwd=self.folder, env=ENVIRONMENT, capture_output=True, check=False
            )
            if done.returncode == 0:
                return
            assert self.process.poll() is None, self.output.read_text()
            assert time.monotonic() < deadline, done
            time.sleep(0.05)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """The node keeps its connections, but answers nothing."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(self.process.pid, os.WUNTRACED)
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    folder = tmp_path_factory.mktemp("node")
    settings = (f"cluster.shards={SHARDS}", "cluster.stream_shards=16")
    with contextlib.closing(Node.init(folder, *settings)) as node:
        node.retry("status")
        yield node


@pytest.fixture
def operator(node: Node) -> millrace.Credentials:
    """Streams and marks for trimming need the right `control`."""
    ca, token = node.folder / "ca.pem", node.folder / "operator.token"
    return millrace.Credentials(ca_file=ca, token_file=token)


@pytest.fixture
def nodes(node: Node) -> str:
    return node.address


_unused_shards = itertools.count(2)


@pytest.fixture
def shard() -> int:
    """An empty shard. Shards 0 and 1 are shared."""
    return next(_unused_shards)


class Driven:
    """Makes an object of `millrace.aio` look like its blocking twin."""

    def __init__(self, loop: asyncio.AbstractEventLoop, inner: Any) -> None:
        self._loop, self._inner = loop, inner

    def _call(self, method: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
        result = method(*arguments, **keywords)
        if inspect.iscoroutine(result):
            result = self._loop.run_until_complete(result)
        return Driven(self._loop, result) if type(result).__module__ == "millrace.aio" else result

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        return functools.partial(self._call, found) if callable(found) else found

    def __enter__(self) -> Any:
        return self._call(self._inner.__aenter__)

    def __exit__(self, *error: object) -> None:
        self._call(self._inner.__aexit__, *error)

    def __iter__(self) -> Driven:
        return self

    def __next__(self) -> Any:
        try:
            return self._call(self._inner.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None


@pytest.fixture(params=["blocking", "asyncio"])
def api(request: pytest.FixtureRequest) -> Iterator[Any]:
    """Has `Producer`, `Reader`, `Cursors` and `Streams` of one interface."""
    if request.param == "blocking":
        yield millrace
        return
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        yield Driven(loop, millrace.aio)


def fill(nodes: str, shard: int, count: int) -> None:
    """Appends the numbers below `count`."""
    with millrace.Producer(nodes) as producer:
        for number in range(count):
            producer.send(str(number), shard=shard)


def values(nodes: str, shard: int) -> list[bytes]:
    with millrace.Reader(nodes, shard) as reader:
        return [record.value for record in reader]
