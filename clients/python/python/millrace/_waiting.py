"""Waits for native calls without asyncio: in a thread, or in a greenlet of gevent."""

import importlib
import itertools
import math
import os
import sys
import time
import weakref
from collections.abc import Callable
from datetime import timedelta
from typing import Any, overload

from ._errors import InvalidInput
from ._native import Bell, Call

Seconds = float | timedelta

# Python runs signal handlers only between two waits. In seconds.
_SIGNALS_EVERY = 0.1


def seconds(timeout: Seconds | None) -> float | None:
    """Checks the `timeout` of a call."""
    if timeout is None:
        return None
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    if not isinstance(timeout, int | float):
        raise TypeError(f"timeout: got {type(timeout).__name__}; fix: pass seconds, as a float")
    if not timeout >= 0:
        raise InvalidInput(f"timeout: {timeout} is out of range; fix: pass 0 or more seconds")
    return None if timeout == math.inf else timeout


def time_left(timeout: Seconds | None) -> Callable[[], float | None]:
    """Checks the `timeout` of a call that may wait several times, and counts it down."""
    most, began = seconds(timeout), time.monotonic()
    return lambda: None if most is None else max(0, round(most + began - time.monotonic(), 3))


def timed_out(timeout: float | None) -> TimeoutError:
    return TimeoutError(f"no result within {timeout} s; fix: call again, or pass a longer timeout")


@overload
def wait[T](step: Call[T], timeout: float | None = None, *, idle: bool = False) -> T: ...
@overload
def wait[T](step: T | Call[T], timeout: float | None = None, *, idle: bool = False) -> T: ...
def wait[T](step: T | Call[T], timeout: float | None = None, *, idle: bool = False) -> T:
    """Waits for a native call. An interrupt or a timeout cancels the call.

    An `idle` wait is that of a daemon: it runs no signal handler, and keeps no event loop alive.
    """
    if not isinstance(step, Call):
        return step
    call = step
    try:
        if (greenlets := _greenlets()) is not None:
            step = greenlets.wait(call, timeout, idle)
        else:
            step = _sleep(call, timeout, 3600 if idle else _SIGNALS_EVERY)
        if isinstance(step, Call):
            raise timed_out(timeout)
        return step
    finally:
        call.cancel()


def _sleep[T](call: Call[T], timeout: float | None, every: float) -> T | Call[T]:
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    while True:
        step = call.wait(min(every, deadline - time.monotonic()))
        if not isinstance(step, Call) or time.monotonic() >= deadline:
            return step


class _Greenlets:
    """The greenlets of one gevent hub that wait for native calls."""

    def __init__(self, hub: Any) -> None:
        self.bell = Bell()
        self.tokens = itertools.count()
        self.events: dict[int, Any] = {}
        self.new_event = importlib.import_module("gevent.event").Event
        self.busy = 0
        self.watcher = hub.loop.io(self.bell.fileno(), 1, ref=False)
        self.watcher.start(self._ring)

    def _ring(self) -> None:
        for token in self.bell.drain():
            if (event := self.events.get(token)) is not None:
                event.set()

    def _count(self, change: int) -> None:
        self.busy += change
        self.watcher.ref = self.busy > 0

    def wait[T](self, call: Call[T], timeout: float | None, idle: bool) -> T | Call[T]:
        token = next(self.tokens)
        event = self.events[token] = self.new_event()
        self._count(int(not idle))
        try:
            if isinstance(step := call.poll(self.bell, token), Call):
                # The bell rings only when the call has ended.
                event.wait(timeout)
                step = call.poll(self.bell, token)
            return step
        finally:
            del self.events[token]
            self._count(-int(not idle))


_hubs = weakref.WeakKeyDictionary[Any, _Greenlets]()


def _greenlets() -> _Greenlets | None:
    """The waiters of this thread's hub, if the caller runs under gevent and may switch."""
    gevent = sys.modules.get("gevent")
    # Another thread may still be importing it.
    if gevent is None or not hasattr(gevent, "Greenlet"):
        return None
    monkey = sys.modules.get("gevent.monkey")
    is_patched = monkey is not None and monkey.is_anything_patched()
    if not is_patched and not isinstance(gevent.getcurrent(), gevent.Greenlet):
        return None
    if (hub := gevent.get_hub()) is gevent.getcurrent():
        return None
    return _hubs.get(hub) or _hubs.setdefault(hub, _Greenlets(hub))


def _forget_hubs() -> None:
    """The bells belong to the parent process."""
    for greenlets in _hubs.values():
        greenlets.watcher.stop()
    _hubs.clear()


os.register_at_fork(after_in_child=_forget_hubs)
