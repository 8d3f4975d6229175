"""The Python client of millrace, a replicated log.

`Producer` appends records, `Reader` reads them, and `Cursors` manages named read positions.
Their calls block. `millrace.aio` has the same classes for asyncio.
"""

from . import aio
from ._base import Notice, Records, Stream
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
    "Notice",
    "OutOfRange",
    "Pending",
    "PendingBulk",
    "PermissionDenied",
    "Producer",
    "Reader",
    "Record",
    "Records",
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
