"""The blocking classes. Several threads, or greenlets of gevent, may share a client."""

import contextlib
from collections.abc import Callable, Iterable
from typing import Literal, Self

from . import _base, _failures
from ._base import Data, Labels, Records, Stream, Time
from ._errors import Error
from ._native import Ack, Cursor, Outcome, Record
from ._waiting import Seconds, seconds, time_left
from ._waiting import wait as _wait


class _Client(_base.Client):
    def _created(self) -> None:
        self.shards = _wait(self._native.connect())

    def close(self) -> None:
        """Closes the connections. A reader first commits what is done, and nothing else."""
        _wait(self._native.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, KeyboardInterrupt):
            with contextlib.suppress(Error, TimeoutError):
                _wait(self._close_interrupted(), _base.INTERRUPTED_CLOSE_TIMEOUT)
        else:
            self.close()


class Pending(_base.Pending):
    """The future outcome of a record or a transaction. Dropping it does not cancel the append."""

    __slots__ = ()

    def result(self, timeout: Seconds | None = None) -> Ack:
        """Waits for the ack, or raises the failure. After `TimeoutError`, the append goes on."""
        timeout = seconds(timeout)
        return _wait(self._outcome.get(), timeout)


class PendingBulk(_base.Pending):
    """The future outcome of `send_many`. Dropping it does not cancel the appends."""

    __slots__ = ()

    def result(self, timeout: Seconds | None = None) -> list[Ack]:
        """Waits for the ack of each record. If only some fail, it raises `UnknownOutcome`."""
        timeout = seconds(timeout)
        return _wait(self._outcome.get_all(), timeout)

    def outcomes(self, timeout: Seconds | None = None) -> list[Ack | Error]:
        """Waits for the ack or the error of each record. `close` does not raise these errors."""
        timeout = seconds(timeout)
        return _wait(self._outcome.get_each(), timeout)


class Transaction(_base.Transaction):
    """Records that are appended to one shard: all or none, once, at consecutive offsets."""

    def commit(self, *, if_offset: int | None = None, if_epoch: int | None = None) -> Ack:
        """Sends the records, empties the transaction, and waits for the first record's ack.

        With `if_offset`, the first record must get that offset, or `WrongOffset` is raised. With
        `if_epoch`, the record before it must have that epoch, or `Truncated` is raised.
        """
        outcome = _wait(self._producer.send_draft(self._draft, if_offset, if_epoch, True))
        return _wait(outcome.get())

    def send(self, *, if_offset: int | None = None, if_epoch: int | None = None) -> Pending:
        """Like `commit`, without waiting. A condition needs a producer with `stop_at_failure`."""
        step = self._producer.send_draft(self._draft, if_offset, if_epoch, False)
        pending = Pending()
        pending._outcome = _wait(step)
        return pending


class Producer(_base.Producer, _Client):
    """Appends records. The records of a shard reach the log in the order of `send`, each once.

    Use `with`, or call `close`. Otherwise the exit waits, and a failure makes its code 1.
    """

    def send(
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
        turn. A str is encoded as UTF-8.
        """
        step = self._native.send(value, key, labels, timestamp_us, shard)
        pending = Pending()
        pending._outcome = step if type(step) is Outcome else _wait(step)
        return pending

    def delete(self, key: Data, *, shard: int | None = None) -> Pending:
        """Queues a record that deletes a key from a compacted stream. Waits like `send`."""
        return self.send(b"", key=key, labels=_base.delete_labels(key), shard=shard)

    def send_many(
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
        pending._outcome = _wait(self._native.send_many(values, key, keys, labels, shard))
        return pending

    def transaction(self, shard: int) -> Transaction:
        """Starts a transaction. Nothing is sent before its `commit` or `send`."""
        return Transaction(self._native, shard)

    def flush(self, timeout: Seconds | None = None) -> None:
        """Waits for the outcomes so far, and raises the first failure that nobody has seen.

        The producer stays usable. After `TimeoutError`, the appends go on.
        """
        timeout = seconds(timeout)
        _wait(self._native.flush(), timeout)

    def close(self, timeout: Seconds | None = None) -> None:
        """Waits for all outcomes, and raises the first failure that nobody has seen.

        The records that have no outcome after `timeout` fail, or their outcome is unknown.
        """
        try:
            _wait(self._native.close(seconds(timeout)))
        finally:
            _failures.report()


class Reader(_base.Reader, _Client):
    """An iterator over the records of one or all shards. An interrupted read loses no record."""

    def __iter__(self) -> Reader:
        return self

    def __next__(self) -> Record:
        while True:
            # Unlike a call, `for` lets no signal handler run between taking and returning.
            for record in self._native:
                return record
            # A signal handler that raises more often than a node answers would hide every end.
            is_over = self._was_interrupted and self._native.has_just_ended()
            self._was_interrupted = not self._is_confirmed
            is_over = is_over or not self._fetch()
            self._was_interrupted = False
            if is_over:
                raise StopIteration

    def _fetch(self, timeout: float | None = None, *, is_receive: bool = False) -> bool:
        try:
            return _wait(self._native.fetch(is_receive), timeout)
        finally:
            self._tell_notices()

    def receive(self, timeout: Seconds | None = None) -> Records:
        """The records that have arrived. Raises `TimeoutError` if none comes within `timeout`.

        The list is empty after `stop`, or without `follow` at the end. With `follow`, it waits an
        outage out.
        """
        left = time_left(timeout)
        while self._fetch(left(), is_receive=True):
            for records in self._received():
                return records
        return Records()

    def read(self, timeout: Seconds | None = None) -> Record | None:
        """The next record, or None at the end of the log. Raises `TimeoutError` after `timeout`."""
        timeout = seconds(timeout)
        while True:
            for record in self._native:
                return record
            if not self._fetch(timeout):
                return None

    def read_many(self, max_records: int = 1000, *, timeout: Seconds | None = None) -> list[Record]:
        """Like `read`, for the next records of one batch. The list is empty only at the end."""
        return self._read_list(self._native.take, max_records, timeout)

    def read_values(
        self, max_records: int = 1000, *, timeout: Seconds | None = None
    ) -> list[bytes]:
        """Like `read_many`, but returns only the values. This is the fastest way to read."""
        return self._read_list(self._native.take_values, max_records, timeout)

    def _read_list[T](
        self, take: Callable[[int], list[T]], max_records: int, timeout: Seconds | None
    ) -> list[T]:
        timeout = seconds(timeout)
        while True:
            for records in self._lists(take, max_records):
                return records
            if not self._fetch(timeout):
                return []

    def commit(self, record: Record | None = None) -> None:
        """Moves the cursor past the records returned so far, or only past `record`."""
        _wait(self._native.commit(record))

    def seek(
        self, offset: int | None = None, *, time_us: Time | None = None, shard: int | None = None
    ) -> None:
        """Continues `shard` at `offset`, at `time_us`, or else at its oldest record."""
        self._native.seek(offset, time_us, shard)


class Cursors(_base.Cursors, _Client):
    """Lists, sets and deletes cursors. A reader needs none of this: it takes `cursor=`."""

    def list(self, shard: int) -> list[Cursor]:
        """The cursors of a shard, by name."""
        return _wait(self._native.list(shard))

    def get(self, shard: int, name: str) -> Cursor:
        """One cursor. Raises `NotFound` if there is none of this name."""
        return _wait(self._native.get(shard, name))

    def set(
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
        return _wait(self._native.set(shard, name, **to, trim_after=trim_after, no_trim=no_trim))

    def delete(self, shard: int, name: str) -> None:
        """Deletes a cursor. Raises `NotFound` if there is none of this name."""
        _wait(self._native.delete(shard, name))

    def offsets(
        self, shard: int, *, level: Literal["committed", "confirmed"] | None = None
    ) -> range:
        """The offsets from the log start to the high watermark.

        At the level `confirmed`, it fails unless a majority confirms the leader's answer.
        """
        return range(*_wait(self._native.offsets(shard, level=level)))


class Streams(_base.Streams, _Client):
    """Creates, lists, changes and deletes streams. The other clients take `stream=`."""

    def list(self) -> list[Stream]:
        """All streams: `default`, then the others by name."""
        return [Stream(*fields) for fields in _wait(self._native.list())]

    def create(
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
        return Stream(*_wait(self._native.create(name, shards, compact=compact, **limits)))

    def set(
        self,
        name: str,
        *,
        retention_bytes: _base.ByteLimit = None,
        retention_age: _base.AgeLimit = None,
    ) -> Stream:
        """Changes the named limits; "none" removes one. A lower limit DELETES records at once."""
        limits = {"retention_bytes": retention_bytes, "retention_age": retention_age}
        return Stream(*_wait(self._native.set(name, **limits)))

    def grow(self, name: str, shards: int) -> Stream:
        """Adds shards until the stream has so many. Most keys then go to another shard."""
        return Stream(*_wait(self._native.grow(name, shards)))

    def delete(self, name: str) -> None:
        """DELETES a stream with its records and cursors. Raises `NotFound` if there is none."""
        _wait(self._native.delete(name))
