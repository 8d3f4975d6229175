"""What the blocking classes and those for asyncio share: settings, and calls that never wait."""

import inspect
import logging
from collections.abc import Buffer, Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Literal, Never

from . import _failures
from . import _native as native
from ._errors import Error, InvalidInput
from ._native import Credentials
from ._waiting import Seconds

Data = bytes | bytearray | memoryview | str | Buffer
Labels = Mapping[str, Data] | Mapping[bytes, Data]
Nodes = str | list[str] | tuple[str, ...]
# An int counts microseconds since 1970. A str is a time as the command line takes it.
Time = int | str | datetime
# None leaves a limit as it is, and "none" removes it.
ByteLimit = int | Literal["none"] | None
AgeLimit = Seconds | Literal["none"] | None

# How long a `with` block waits for its client after Ctrl-C or a cancellation, in seconds.
INTERRUPTED_CLOSE_TIMEOUT = 1.0


class Client:
    _native: native.Producer | native.Reader | native.Cursors | native.Streams

    shards: int
    """The stream's number of shards when it connected. For `Streams`, those made for streams."""

    def _created(self) -> None:
        """The blocking classes connect here."""

    def _close_interrupted(self) -> object:
        """The native call that ends a `with` block after Ctrl-C or a cancellation."""
        return self._native.close()


class Producer(Client):
    _native: native.Producer

    def __init__(
        self,
        nodes: Nodes,
        *,
        stream: str | None = None,
        level: Literal["local", "leader", "quorum"] | None = None,
        codec: Literal["none", "zstd", "auto"] | None = None,
        linger: Seconds | None = None,
        max_batch_records: int | None = None,
        max_batch_bytes: int | None = None,
        max_in_flight: int | None = None,
        max_held_bytes: int | None = None,
        stop_at_failure: bool = False,
        on_failure: _failures.OnFailure | None = None,
        timeout: Seconds | None = None,
        connect_timeout: Seconds | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """`nodes` is "host:port,host:port" or a list. Times are seconds; None is the default.

        `on_failure(error, count)` gets the failures that no `result` or `commit` has raised, once
        their `Pending` is dropped. It runs on any thread. By default they are logged. Either way,
        `flush` or `close` raises the first of them.
        """
        if on_failure is not None and (
            not callable(on_failure) or inspect.iscoroutinefunction(on_failure)
        ):
            raise TypeError("on_failure: not a plain function; fix: pass one of (error, count)")
        self._on_failure = on_failure
        reporter = _failures.reporter()
        self._native = native.Producer(
            nodes,
            reporter.watch,
            stream=stream,
            level=level,
            codec=codec,
            linger=linger,
            max_batch_records=max_batch_records,
            max_batch_bytes=max_batch_bytes,
            max_in_flight=max_in_flight,
            max_held_bytes=max_held_bytes,
            stop_at_failure=stop_at_failure,
            timeout=timeout,
            connect_timeout=connect_timeout,
            credentials=credentials,
        )
        reporter.owners[self._native.id] = self
        self._created()

    def _failed(self, error: Error, count: int) -> None:
        _failures.deliver(self._on_failure, error, count)

    def _close_interrupted(self) -> object:
        return self._native.leave()


class Pending:
    __slots__ = ("_outcome",)

    # Set by the creator: a call of `__init__` would add a tenth to the cost of a send.
    _outcome: native.Outcome

    def done(self) -> bool:
        """Whether the outcome has arrived."""
        return self._outcome.done()


class Transaction:
    def __init__(self, producer: native.Producer, shard: int) -> None:
        self._producer = producer
        self._draft = native.Draft(shard)

    def push(
        self,
        value: Data,
        *,
        key: Data | None = None,
        labels: Labels | None = None,
        timestamp_us: Time | None = None,
    ) -> None:
        """Adds a record. The limits of a batch are checked when the transaction is sent."""
        self._draft.push(value, key, labels, timestamp_us)


class Records(list[native.Record]):
    """What `Reader.receive` returns: records of any shards, in order within each shard."""

    def values(self) -> list[bytes]:
        return [record.value for record in self]


@dataclass(frozen=True)
class Notice:
    """Trouble that a reader has got over, or still waits out."""

    kind: str
    """`lost`, `missed`, `unavailable` or `unhandled`."""
    shard: int
    message: str
    records: int = 0
    """How many records were missed."""

    def __str__(self) -> str:
        return self.message


def _log_notice(notice: Notice) -> None:
    logging.getLogger("millrace").warning("%s", notice)


class Reader(Client):
    _native: native.Reader

    def __init__(
        self,
        nodes: Nodes,
        shard: int | None = None,
        *,
        stream: str | None = None,
        group: str | None = None,
        offset: int | None = None,
        epoch: int | None = None,
        time_us: Time | None = None,
        cursor: str | None = None,
        follow: bool = False,
        begin: str | int | None = None,
        to_current_end: bool = False,
        skip_missed: bool = False,
        max_records: int | None = None,
        max_idle: Seconds | None = None,
        on_notice: Callable[[Notice], object] | None = None,
        level: Literal["committed", "confirmed", "local"] | None = None,
        node: int | None = None,
        origin: int | None = None,
        max_bytes: int | None = None,
        timeout: Seconds | None = None,
        connect_timeout: Seconds | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """Starts at `cursor` if that exists, else at `begin`, `offset` or `time_us`.

        `begin` is "start" (the default), "end", -N for the last N records, or a `bookmark`.

        Without `shard`, it reads all shards. The readers of one `group` divide them, and each
        goes on from the last commit of a shard.

        `epoch` is that of the record before `offset`. If the log has dropped that record, reading
        raises `Truncated`. With `follow`, the reader waits at the end of the log. Without a
        `level`, the end means that it has all records that were acknowledged at `quorum` before.
        """
        self._is_confirmed = str(level).lower() == "confirmed"
        self._was_interrupted = False
        self._on_notice = _log_notice if on_notice is None else on_notice
        if not callable(self._on_notice) or inspect.iscoroutinefunction(on_notice):
            raise TypeError("on_notice: it is no plain function; fix: pass one that is not async")
        self._native = native.Reader(
            nodes,
            shard,
            stream=stream,
            group=group,
            offset=offset,
            epoch=epoch,
            time_us=time_us,
            cursor=cursor,
            follow=follow,
            begin=begin,
            to_current_end=to_current_end,
            skip_missed=skip_missed,
            max_records=max_records,
            max_idle=max_idle,
            level=level,
            node=node,
            origin=origin,
            max_bytes=max_bytes,
            timeout=timeout,
            connect_timeout=connect_timeout,
            credentials=credentials,
        )
        self._created()

    @staticmethod
    def _lists[T](take: Callable[[int], list[T]], max_records: int) -> Iterator[list[T]]:
        """The records that have arrived. No Python code runs in it, and so no signal handler."""
        return iter(partial(take, max_records), [])

    def _received(self) -> Iterator[Records]:
        """As `_lists`, for `receive`."""
        return map(Records, iter(self._native.take_list, []))

    def _tell_notices(self) -> None:
        for fields in self._native.notices():
            self._on_notice(Notice(*fields))

    def done(self, *refused: Never, **also_refused: Never) -> None:
        """Says that all returned records are handled. It takes no argument.

        It does not wait: a cursor or a group is committed in the background, and by `close`.
        """
        if refused or also_refused:
            raise TypeError(
                "done: it takes no record, and covers all returned ones; fix: call done() after "
                "the whole list, handled(record) for only that record, or done_through(record) "
                "for that record and all earlier ones of its shard"
            )
        self._native.done(None)
        self._tell_notices()

    def done_through(self, record: native.Record) -> None:
        """As `done`, for `record` and all earlier records of its shard, even failed ones."""
        if not isinstance(record, native.Record):
            raise TypeError("done_through: it takes one record; fix: for a list, call done()")
        self._native.done(record)
        self._tell_notices()

    def handled(self, record: native.Record) -> None:
        """Says that this one record is handled, for handlers that run side by side.

        Commits stop at a shard's first unhandled record, and the shard waits once it is 10,000
        records ahead of that.
        """
        if isinstance(record, list):
            raise TypeError("handled: it takes one record; fix: call it for each record")
        self._native.handled(record)
        self._tell_notices()

    def pause(self, shard: int, seconds: Seconds) -> None:
        """As `rewind` for one shard, which then returns nothing for so long. The others go on."""
        self._native.pause(shard, seconds)

    def rewind(self) -> None:
        """Gives back the returned records that are not done, handled or committed."""
        self._native.rewind()

    def stop(self) -> None:
        """From now on, `receive` returns no records. Any thread or signal handler may call it."""
        self._native.stop()

    @property
    def bookmark(self) -> str:
        """Where the shards go on after the returned records. Pass it as `begin`."""
        return self._native.bookmark()

    @property
    def position(self) -> int | None:
        """The offset after the last record returned. Before that, the cursor's offset or None."""
        return self._native.position()


class Cursors(Client):
    _native: native.Cursors

    def __init__(
        self,
        nodes: Nodes,
        *,
        stream: str | None = None,
        origin: int | None = None,
        timeout: Seconds | None = None,
        connect_timeout: Seconds | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """In a mesh, `origin` is the node whose logs are meant."""
        self._native = native.Cursors(
            nodes,
            stream=stream,
            origin=origin,
            timeout=timeout,
            connect_timeout=connect_timeout,
            credentials=credentials,
        )
        self._created()


@dataclass(frozen=True)
class Stream:
    """One stream of a cluster. Its limits hold for each shard, and the age is in seconds."""

    name: str
    shards: int
    retention_bytes: int | None
    retention_age: int | None
    has_own_retention: bool
    """False for `default` until it is set: the nodes' configuration decides then."""
    is_deleting: bool
    """A delete has begun and was not finished. Repeat it."""
    is_compacted: bool = False
    """It keeps the newest record of each key."""


def delete_labels(key: Data) -> Labels:
    """The labels of a record that deletes this key."""
    if not key:
        raise InvalidInput("key: a delete needs one; fix: name the key")
    return {"kafka-form": "null-value"}


class Streams(Client):
    _native: native.Streams

    def __init__(
        self,
        nodes: Nodes,
        *,
        timeout: Seconds | None = None,
        connect_timeout: Seconds | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """A change that has failed may be half done: repeat it."""
        self._native = native.Streams(
            nodes, timeout=timeout, connect_timeout=connect_timeout, credentials=credentials
        )
        self._created()
