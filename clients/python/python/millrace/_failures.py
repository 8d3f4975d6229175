"""Reports the failed records that the program has not seen: as they fail, and at exit.

The background thread never enters the interpreter, so a daemon thread fetches the failures from it.
The exit waits for all outcomes. If a failure was never raised, the exit code 0 becomes 1.
"""

import atexit
import contextlib
import logging
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import Protocol

from ._errors import Error
from ._native import Watch
from ._waiting import wait

OnFailure = Callable[[Error, int], object]

# The pause after a report, in seconds. A dead cluster fails every batch.
_REPORT_EVERY = 1.0
# How long an exit waits before it says so, and how long it waits after Ctrl-C, in seconds.
_EXIT_PATIENCE = 1.0

_logger = logging.getLogger("millrace")


class Owner(Protocol):
    """A producer."""

    def _failed(self, error: Error, count: int) -> None: ...


def _records(count: int) -> str:
    return "1 record" if count == 1 else f"{count} records"


def deliver(callback: OnFailure | None, error: Error, count: int) -> None:
    """Calls `callback`. Logs the failure if there is no callback, or if it raises."""
    if callback is not None:
        try:
            callback(error, count)
            return
        except Exception:
            _logger.exception("millrace: on_failure raised an exception")
    kind = type(error).__name__
    _logger.error("millrace: no acknowledgement for %s: %s: %s", _records(count), kind, error)


class Reporter:
    """Serves the producers of one process."""

    def __init__(self) -> None:
        self.watch = Watch()
        self.owners = weakref.WeakValueDictionary[int, Owner]()
        # The daemon holds it during a report, so that an exit does not cut the report off.
        self._reporting = threading.Lock()

    def start(self) -> None:
        # An interpreter that is shutting down starts no thread.
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=self._serve, name="millrace-failures", daemon=True).start()
        # A worker of `multiprocessing` ends without `atexit`.
        process = sys.modules.get("multiprocessing.process")
        if process is not None and process.parent_process() is not None:
            from multiprocessing.util import Finalize

            Finalize(None, _at_exit_of_worker, exitpriority=-sys.maxsize)

    def _serve(self) -> None:
        while True:
            wait(self.watch.wait(), idle=True)
            with self._reporting:
                self.report()
            time.sleep(_REPORT_EVERY)

    def report(self) -> None:
        """Delivers the failures so far."""
        for producer, error, count in self.watch.take():
            if (owner := self.owners.get(producer)) is not None:
                owner._failed(error, count)
            else:
                deliver(None, error, count)

    def end(self) -> bool:
        """Waits for all outcomes, and reports what went wrong. Returns whether the exit fails."""
        is_settled = False
        # A second Ctrl-C, or a handler that raises, ends the wait.
        with contextlib.suppress(KeyboardInterrupt, SystemExit, Exception):
            is_settled = self._wait_for_outcomes()
        count = self.watch.held_records()
        self.watch.post_held()
        has_failed = self.watch.has_unraised() or (count > 0 and not is_settled)
        if has_failed:
            self.watch.fail_exit()
        self.report()
        if count:
            _logger.warning(
                "millrace: the program exits before the outcome of %s is known; fix: use "
                "`with`, or call the producer's close()",
                _records(count),
            )
        if self._reporting.acquire(timeout=_EXIT_PATIENCE):
            self._reporting.release()
        return has_failed

    def _wait_for_outcomes(self) -> bool:
        """The producers' timeouts limit the wait. Daemon threads may send more meanwhile."""
        with contextlib.suppress(TimeoutError):
            wait(self.watch.flush(), _EXIT_PATIENCE)
            return True
        if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
            return False
        count = _records(self.watch.held_records())
        _logger.warning("millrace: the exit waits for the outcome of %s", count)
        wait(self.watch.flush())
        return True


# At most one, by process id. Unlike a lock, `setdefault` is safe across a fork.
_reporters: dict[int, Reporter] = {}
os.register_at_fork(after_in_child=_reporters.clear)


def reporter() -> Reporter:
    """The reporter of this process. The first call starts it."""
    if (found := _reporters.get(os.getpid())) is None:
        new = Reporter()
        if (found := _reporters.setdefault(os.getpid(), new)) is new:
            new.start()
    return found


def report() -> None:
    if (found := _reporters.get(os.getpid())) is not None:
        found.report()


@atexit.register
def _at_exit() -> bool:
    found = _reporters.pop(os.getpid(), None)
    return found is not None and found.end()


def _at_exit_of_worker() -> None:
    """A forked worker ends with `os._exit`, which skips the C library's exit handlers."""
    if _at_exit():
        exit_now = os._exit
        os._exit = lambda status: exit_now(status or 1)
