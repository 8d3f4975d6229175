"""The exceptions: one for each `ErrorKind` of the Rust client. Each text names a fix."""


class Error(Exception):
    """The base of `Failed` and `UnknownOutcome`. A reader of all shards names the `shard`."""

    shard: int | None = None


class UnknownOutcome(Error):
    """The record is in the log once or not at all. Sending it again may duplicate it."""


class Failed(Error):
    """The request failed. A record that failed is not in the log."""


class Unavailable(Failed):
    """No node answered or accepted the request in time. A retry may succeed."""


class InvalidInput(Failed, ValueError):
    """An address, a setting, a credentials file or a request is not valid."""


class TooLarge(Failed):
    """The record, its key, a label or the transaction is too large."""


class NotFound(Failed):
    """The cluster has no such stream, shard, origin or cursor."""


class Unauthenticated(Failed):
    """The node requires TLS, or does not accept the token or the certificate."""


class PermissionDenied(Failed):
    """The access rules do not allow the request."""


class LogFull(Failed):
    """The log has reached its size limit, or the disk is full."""


class OutOfRange(Failed):
    """The offset is not in the log. If a read raised this, the log holds `start` to `end`."""

    start: int | None = None
    end: int | None = None


class Truncated(Failed):
    """The log has dropped records. If a read raised this, it may differ from `offset` on."""

    offset: int | None = None


class Damaged(Failed):
    """A batch cannot be decoded."""


class Stopped(Failed):
    """The record was not sent, because an earlier one failed and `stop_at_failure` is set."""


class Unsupported(Failed):
    """The other side speaks another protocol or version, or its upgrade is not finalized."""


class WrongOffset(Failed):
    """The condition failed. The log ended at `log_end`, which may not be committed yet."""

    log_end: int


class CursorTaken(Failed):
    """A newer reader holds the cursor, or the cursor was set by hand."""


class AlreadyExists(Failed):
    """A stream of this name exists with other settings."""


class Closed(Failed):
    """The client is closed, is not connected yet, or belongs to the parent process."""
