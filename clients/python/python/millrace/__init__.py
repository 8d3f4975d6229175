"""The Python client of millrace, a replicated log.

`Producer` appends records, `Reader` reads one shard, and `Cursors` manages named read positions.
Their calls block. `millrace.aio` has the same classes for asyncio.
"""

from . import aio
from ._base import Stream
from ._blocking import Cursors, Pending, PendingBulk, Producer, Reader, Streams, Transaction
from ._errors import (
    AlreadyExists,
    Closed,
    CursorTaken,
    Damaged,
    Error,
    Failed,
    InvalidInput,
    LogFull,
    NotFound,
    OutOfRange,
    PermissionDenied,
    Stopped,
    TooLarge,
    Truncated,
    Unauthenticated,
    Unavailable,
    UnknownOutcome,
    Unsupported,
    WrongOffset,
)
from ._labels import Labels
from ._native import VERSION, Ack, Credentials, Cursor, Record

__version__ = VERSION

__all__ = [
    "Ack",
    "AlreadyExists",
    "Closed",
    "Credentials",
    "Cursor",
    "CursorTaken",
    "Cursors",
    "Damaged",
    "Error",
    "Failed",
    "InvalidInput",
    "Labels",
    "LogFull",
    "NotFound",
    "OutOfRange",
    "Pending",
    "PendingBulk",
    "PermissionDenied",
    "Producer",
    "Reader",
    "Record",
    "Stopped",
    "Stream",
    "Streams",
    "TooLarge",
    "Transaction",
    "Truncated",
    "Unauthenticated",
    "Unavailable",
    "UnknownOutcome",
    "Unsupported",
    "WrongOffset",
    "aio",
]
