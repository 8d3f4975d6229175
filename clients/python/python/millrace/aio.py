"""The client for asyncio. Connect with `async with`, or await `connect`.

Several tasks may share a client. The background thread wakes an event loop through a socket pair,
so it never enters the interpreter.
"""

import asyncio
import contextlib
import itertools
import time
import weakref
from collections.abc import Callable, Generator, Iterable
from typing import Any, Literal, Self

from . import _base, _failures
from ._base import Data, Labels, Records, Stream, Time
from ._errors import Error
from ._native import Ack, Bell, Call, Cursor, Outcome, Record
from ._waiting import Seconds, seconds, time_left, timed_out

__all__ = ["Cursors", "Pending", "PendingBulk", "Producer", "Reader", "Streams", "Transaction"]


# Sends and reads rarely have to wait. They still let other tasks run this often, in seconds.
_SHARE_LOOP_EVERY = 0.005
# Reading the clock for every record would slow a producer down.
_SENDS_PER_CHECK = 64


class _Waiters:
    """The tasks of one event loop that wait for native calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.bell = Bell()
        self.tokens = itertools.count()
        self.futures: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.bell.fileno(), self._ring)

    def _ring(self) -> None:
        for token in self.bell.drain():
            if (future := self.futures.get(token)) is not None:
                _wake(future)


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


_waiters = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters]()


async def _wait[T](step: T | Call[T], timeout: float | None = None) -> T:
    """Waits for a native call. A cancellation or a timeout cancels the call."""
    if not isinstance(step, Call):
        return step
    call = step
    loop = asyncio.get_running_loop()
    waiters = _waiters.get(loop) or _waiters.setdefault(loop, _Waiters(loop))
    token = next(waiters.tokens)
    future = waiters.futures[token] = loop.create_future()
    timer = None if timeout is None else loop.call_later(timeout, _wake, future)
    try:
        if isinstance(step := call.poll(waiters.bell, token), Call):
            # The bell rings only when the call has ended.
            await future
            step = call.poll(waiters.bell, token)
        if isinstance(step, Call):
            raise timed_out(timeout)
        return step
    finally:
        call.cancel()
        del waiters.futures[token]
        if timer is not None:
            timer.cancel()


class _Client(_base.Client):
    _shared_loop_at = 0.0

    async def connect(self) -> Self:
        """Connects, and returns this client."""
        self.shards = await _wait(self._native.connect())
        return self

    async def close(self) -> None:
        """Closes the connections. A reader first commits what is done, and nothing else."""
        await _wait(self._native.close())

    async def __aenter__(self) -> Self:
        return await self.connect()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, asyncio.CancelledError | KeyboardInterrupt):
            with contextlib.suppress(Error, TimeoutError):
                await _wait(self._close_interrupted(), _base.INTERRUPTED_CLOSE_TIMEOUT)
        else:
            await self.close()

    async def _share_loop(self) -> None:
        if time.monotonic() - self._shared_loop_at > _SHARE_LOOP_EVERY:
            await asyncio.sleep(0)
            self._shared_loop_at = time.monotonic()


class Pending(_base.Pending):
    """The future outcome of a record or a transaction. Await it for the ack.

    Dropping it, or cancelling the wait, does not cancel the append.
    """

    __slots__ = ()

    def __await__(self) -> Generator[Any, None, Ack]:
        return self.result().__await__()

    async def result(self, timeout: Seconds | None = None) -> Ack:
        """Waits for the ack, or raises the failure. After `TimeoutError`, the append goes on."""
        timeout = seconds(timeout)
        return await _wait(self._outcome.get(), timeout)


class PendingBulk(_base.Pending):
    """The future outcome of `send_many`. Dropping it does not cancel the appends."""

    __slots__ = ()

    def __await__(self) -> Generator[Any, None, list[Ack]]:
        return self.result().__await__()

    async def result(self, timeout: Seconds | None = None) -> list[Ack]:
        """Waits for the ack of each record. If only some fail, it raises `UnknownOutcome`."""
        timeout = seconds(timeout)
        return await _wait(self._outcome.get_all(), timeout)

    async def outcomes(self, timeout: Seconds | None = None) -> list[Ack | Error]:
        """Waits for the ack or the error of each record. `close` does not raise these errors."""
        timeout = seconds(timeout)
        return await _wait(self._outcome.get_each(), timeout)


class Transaction(_base.Transaction):
    """Records that are appended to one shard: all or none, once, at consecutive offsets."""

    async def commit(self, *, if_offset: int | None = None, if_epoch: int | None = None) -> Ack:
        """Sends the records, empties the transaction, and waits for the first record's ack.

        With `if_offset`, the first record must get that offset, or `WrongOffset` is raised. With
        `if_epoch`, the record before it must have that epoch, or `Truncated` is raised.
        """
        outcome = await _wait(self._producer.send_draft(self._draft, if_offset, if_epoch, True))
        return await _wait(outcome.get())

    async def send(self, *, if_offset: int | None = None, if_epoch: int | None = None) -> Pending:
        """Like `commit`, without waiting. A condition needs a producer with `stop_at_failure`."""
        step = self._producer.send_draft(self._draft, if_offset, if_epoch, False)
        pending = Pending()
        pending._outcome = await _wait(step)
        return pending


class Producer(_base.Producer, _Client):
    """Appends records. The records of a shard reach the log in the order of `send`, each once.

    Use `async with`, or await `close`. Otherwise the exit waits, and a failure makes its code 1.
    """

    _sends_left = _SENDS_PER_CHECK

    async def send(
        self,
        value: Data,
        *,
        key: Data | None = None,
        labels: Labels | None = None,
        timestamp_us: Time | None = None,
        shard: int | None = None,
    ) -> Pending:
        """Queues a record. Waits only while the producer holds `max_held_bytes`.

        Without `shard`, the key chooses the shard. Without either, batches go to the shards in
        turn. A str is encoded as UTF-8. If this call is cancelled, the record may be queued.
        """
        step = self._native.send(value, key, labels, timestamp_us, shard)
        pending = Pending()
        pending._outcome = step if type(step) is Outcome else await _wait(step)
        self._sends_left -= 1
        if not self._sends_left:
            self._sends_left = _SENDS_PER_CHECK
            await self._share_loop()
        return pending

    async def delete(self, key: Data, *, shard: int | None = None) -> Pending:
        """Queues a record that deletes a key from a compacted stream. Waits like `send`."""
        return await self.send(b"", key=key, labels=_base.delete_labels(key), shard=shard)

    async def send_many(
        self,
        values: Iterable[Data],
        *,
        key: Data | None = None,
        keys: Iterable[Data] | None = None,
        labels: Labels | None = None,
        shard: int | None = None,
    ) -> PendingBulk:
        """Like `send` for each value, but many times faster. A bad value sends none of them.

        `keys` has a key for each value. The other arguments apply to all records.
        """
        pending = PendingBulk()
        pending._outcome = await _wait(self._native.send_many(values, key, keys, labels, shard))
        await self._share_loop()
        return pending

    def transaction(self, shard: int) -> Transaction:
        """Starts a transaction. Nothing is sent before its `commit` or `send`."""
        return Transaction(self._native, shard)

    async def flush(self, timeout: Seconds | None = None) -> None:
        """Waits for the outcomes so far, and raises the first failure that nobody has seen.

        The producer stays usable. After `TimeoutError`, the appends go on.
        """
        timeout = seconds(timeout)
        await _wait(self._native.flush(), timeout)

    async def close(self, timeout: Seconds | None = None) -> None:
        """Waits for all outcomes, and raises the first failure that nobody has seen.

        The records that have no outcome after `timeout` fail, or their outcome is unknown.
        """
        try:
            await _wait(self._native.close(seconds(timeout)))
        finally:
            _failures.report()


class Reader(_base.Reader, _Client):
    """An iterator over the records of one or all shards. A cancelled read loses no record."""

    def __aiter__(self) -> Reader:
        return self

    async def __anext__(self) -> Record:
        while True:
            # Nothing may suspend between taking a record and returning it.
            for record in self._native:
                return record
            await self._share_loop()
            if not await self._fetch():
                raise StopAsyncIteration

    async def _fetch(self, timeout: float | None = None, *, is_receive: bool = False) -> bool:
        try:
            return await _wait(self._native.fetch(is_receive), timeout)
        finally:
            self._tell_notices()

    async def receive(self, timeout: Seconds | None = None) -> Records:
        """The records that have arrived. Raises `TimeoutError` if none comes within `timeout`.

        The list is empty after `stop`, or without `follow` at the end. With `follow`, it waits an
        outage out.
        """
        left = time_left(timeout)
        await self._share_loop()
        while await self._fetch(left(), is_receive=True):
            for records in self._received():
                return records
        return Records()

    async def read(self, timeout: Seconds | None = None) -> Record | None:
        """The next record, or None at the end of the log. Raises `TimeoutError` after `timeout`."""
        timeout = seconds(timeout)
        while True:
            for record in self._native:
                return record
            await self._share_loop()
            if not await self._fetch(timeout):
                return None

    async def read_many(
        self, max_records: int = 1000, *, timeout: Seconds | None = None
    ) -> list[Record]:
        """Like `read`, for the next records of one batch. The list is empty only at the end."""
        return await self._read_list(self._native.take, max_records, timeout)

    async def read_values(
        self, max_records: int = 1000, *, timeout: Seconds | None = None
    ) -> list[bytes]:
        """Like `read_many`, but returns only the values. This is the fastest way to read."""
        return await self._read_list(self._native.take_values, max_records, timeout)

    async def _read_list[T](
        self, take: Callable[[int], list[T]], max_records: int, timeout: Seconds | None
    ) -> list[T]:
        timeout = seconds(timeout)
        while True:
            await self._share_loop()
            for records in self._lists(take, max_records):
                return records
            if not await self._fetch(timeout):
                return []

    async def commit(self, record: Record | None = None) -> None:
        """Moves the cursor past the records returned so far, or only past `record`."""
        await _wait(self._native.commit(record))

    async def seek(
        self, offset: int | None = None, *, time_us: Time | None = None, shard: int | None = None
    ) -> None:
        """Continues `shard` at `offset`, at `time_us`, or else at its oldest record."""
        self._native.seek(offset, time_us, shard)


class Cursors(_base.Cursors, _Client):
    """Lists, sets and deletes cursors. A reader needs none of this: it takes `cursor=`."""

    async def list(self, shard: int) -> list[Cursor]:
        """The cursors of a shard, by name."""
        return await _wait(self._native.list(shard))

    async def get(self, shard: int, name: str) -> Cursor:
        """One cursor. Raises `NotFound` if there is none of this name."""
        return await _wait(self._native.get(shard, name))

    async def set(
        self,
        shard: int,
        name: str,
        offset: int | Literal["start", "end"] | None = None,
        *,
        epoch: int | None = None,
        time_us: Time | None = None,
        trim_after: Seconds | None = None,
        no_trim: bool = False,
    ) -> Cursor:
        """Creates or moves a cursor, also backwards. Its reader's next commit fails.

        `trim_after` marks the cursor: a segment is DELETED once every marked cursor has passed it
        and it has reached the longest of their ages, in seconds. `no_trim` removes the mark.
        """
        to = {"offset": offset, "epoch": epoch, "time_us": time_us}
        return await _wait(
            self._native.set(shard, name, **to, trim_after=trim_after, no_trim=no_trim)
        )

    async def delete(self, shard: int, name: str) -> None:
        """Deletes a cursor. Raises `NotFound` if there is none of this name."""
        await _wait(self._native.delete(shard, name))

    async def offsets(
        self, shard: int, *, level: Literal["committed", "confirmed"] | None = None
    ) -> range:
        """The offsets from the log start to the high watermark.

        At the level `confirmed`, it fails unless a majority confirms the leader's answer.
        """
        return range(*await _wait(self._native.offsets(shard, level=level)))


class Streams(_base.Streams, _Client):
    """Creates, lists, changes and deletes streams. The other clients take `stream=`."""

    async def list(self) -> list[Stream]:
        """All streams: `default`, then the others by name."""
        return [Stream(*fields) for fields in await _wait(self._native.list())]

    async def create(
        self,
        name: str,
        shards: int = 1,
        *,
        retention_bytes: _base.ByteLimit = None,
        retention_age: _base.AgeLimit = None,
        compact: bool = False,
    ) -> Stream:
        """Repeating it is safe. Raises `AlreadyExists` if the stream has other settings.

        With `compact`, the stream keeps the newest record of each key, and takes no limit.
        """
        limits = {"retention_bytes": retention_bytes, "retention_age": retention_age}
        return Stream(*await _wait(self._native.create(name, shards, compact=compact, **limits)))

    async def set(
        self,
        name: str,
        *,
        retention_bytes: _base.ByteLimit = None,
        retention_age: _base.AgeLimit = None,
    ) -> Stream:
        """Changes the named limits; "none" removes one. A lower limit DELETES records at once."""
        limits = {"retention_bytes": retention_bytes, "retention_age": retention_age}
        return Stream(*await _wait(self._native.set(name, **limits)))

    async def grow(self, name: str, shards: int) -> Stream:
        """Adds shards until the stream has so many. Most keys then go to another shard."""
        return Stream(*await _wait(self._native.grow(name, shards)))

    async def delete(self, name: str) -> None:
        """DELETES a stream with its records and cursors. Raises `NotFound` if there is none."""
        await _wait(self._native.delete(name))
