"""Collects facts about its process. They must be equal in a script and in a worker's tools.

``python -m tests.worker.as_script`` prints them; as an adapter, its tools return them.
"""

from __future__ import annotations

import asyncio
import atexit
import gc
import io
import json
import logging
import multiprocessing
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import Any

from snakepit import tool
from snakepit.worker._scheduling import _slots

SIGNALS = ("SIGINT", "SIGTERM", "SIGHUP", "SIGCHLD", "SIGALRM", "SIGPIPE", "SIGUSR1", "SIGUSR2")


def facts() -> dict[str, Any]:
    """Properties that a library could depend on."""
    return {
        "main thread": threading.current_thread() is threading.main_thread(),
        "signals": {name: str(signal.getsignal(getattr(signal, name))) for name in SIGNALS},
        "blocked signals": [int(number) for number in signal.pthread_sigmask(signal.SIG_BLOCK, ())],
        "wake-up descriptor": signal.set_wakeup_fd(-1),
        "environment": sorted(name for name in os.environ if name.startswith("SNAKEPIT_")),
        "arguments": sys.argv[1:],
        "streams": [_stream(sys.stdout), _stream(sys.stderr), _stream(sys.__stdout__)],
        "standard input": os.fstat(0).st_rdev == os.stat(os.devnull).st_rdev,
        "root logger": [len(logging.getLogger().handlers), logging.getLogger().level],
        "running loop": asyncio._get_running_loop() is not None,
        "current loop": _has_current_loop(),
        "asyncio.run": asyncio.run(_answer()),
        "child's descriptors": subprocess.run(
            ["ls", "/proc/self/fd"], capture_output=True, text=True, check=True
        ).stdout.split(),
        "child's signals": _status_of_child(),
        "collector": gc.isenabled(),
        "hooks": [sys.excepthook is sys.__excepthook__],
        "recursion limit": sys.getrecursionlimit(),
        "switch interval": sys.getswitchinterval(),
        "umask": _umask(),
        "warnings": len(warnings.filters),
    }


def _has_current_loop() -> bool:
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        try:
            return isinstance(asyncio.get_event_loop(), asyncio.SelectorEventLoop)
        except RuntimeError:
            return False


def _stream(stream: Any) -> list[Any]:
    stream.reconfigure(encoding="utf-8")
    return [
        isinstance(stream, io.TextIOWrapper),
        stream.name,
        stream.mode,
        stream.fileno(),
        stream.isatty(),
        stream.encoding,
        stream.closed,
        isinstance(stream.buffer, io.BufferedWriter),
    ]


def _status_of_child() -> list[str]:
    status = subprocess.run(["cat", "/proc/self/status"], capture_output=True, text=True, check=True).stdout
    return [line for line in status.splitlines() if line.startswith(("SigBlk", "SigIgn", "SigCgt"))]


def _umask() -> int:
    mask = os.umask(0)
    os.umask(mask)
    return mask


async def _answer() -> int:
    await asyncio.sleep(0)
    return 42


if __name__ == "__main__":
    print(json.dumps(facts()))
    sys.exit()

IMPORTED = facts()
DATABASE = sqlite3.connect(":memory:")
LOCAL = threading.local()
LOCAL.value = "set at import"


class Tools:
    """Tools that do what a script can do."""

    instance = "worker"

    def initialize(self) -> None:
        """Collect the facts, and open a connection that only this thread may use."""
        self.initialized = facts()
        self.database = sqlite3.connect(":memory:")

    def cleanup(self) -> None:
        """Close the connection on the same thread."""
        self.database.close()

    @tool
    def look(self) -> list[dict[str, Any]]:
        """The facts at import, at initialisation and now."""
        return [IMPORTED, self.initialized, facts()]

    @tool
    def affine(self) -> list[Any]:
        """Use objects that only the thread that created them may use."""
        return [
            DATABASE.execute("select 1").fetchone()[0],
            self.database.execute("select 2").fetchone()[0],
            LOCAL.value,
        ]

    @tool
    def time_limit(self) -> str:
        """Limit the time of a function with SIGALRM, as scripts do."""

        def ring(number: int, frame: FrameType | None) -> None:
            raise TimeoutError("over")

        previous_handler = signal.signal(signal.SIGALRM, ring)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.05)
            time.sleep(600)
        except TimeoutError as error:
            return str(error)
        finally:
            signal.signal(signal.SIGALRM, previous_handler)
        return "no limit"

    @tool
    def late_alarm(self, rung: str) -> None:
        """Leave a handler that raises. The test sends the alarm, so that it never rings during a call."""

        def ring(number: int, frame: FrameType | None) -> None:
            Path(rung).touch()
            raise TimeoutError("nobody waits")

        signal.signal(signal.SIGALRM, ring)

    @tool
    def break_runtime(self) -> None:
        """Make the worker's own code fail before the next call."""
        vars(_slots)["restore_current_loop"] = None

    @tool
    def pooled(self, n: int) -> int:
        """Use a process pool, whose end terminates its processes."""
        with multiprocessing.Pool(2) as pool:
            return sum(pool.map(abs, range(n)))

    @tool
    def terminated(self) -> int | None:
        """The exit code of a child process that is terminated."""
        child = multiprocessing.Process(target=time.sleep, args=(60,))
        child.start()
        child.terminate()
        child.join()
        return child.exitcode

    @tool
    def spawned(self) -> int:
        """Use a process with the start method `spawn`, which imports everything again."""
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            return int(pool.apply(abs, (-7,)))

    @tool
    def forked(self, how: str) -> int:
        """The exit code of a forked child that returns, calls `sys.exit` or raises an exception."""
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = os.fork()
        if child == 0:
            # A child that does not end must not block the tests.
            signal.alarm(5)
            print("printed by the child")
            if how == "exit":
                sys.exit(7)
            if how == "raise":
                raise ValueError("in the child")
            if how == "closed streams":
                sys.stderr.close()
                raise ValueError("that nobody can read")
            return 0
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    @tool
    def logs(self) -> None:
        """Log like an unconfigured script, then configure logging."""
        logging.getLogger("app").info("not shown")
        logging.getLogger("app").warning("a warning")
        logging.basicConfig(level=logging.INFO, format="%(levelname)s! %(message)s", force=True)
        logging.getLogger("app").info("shown")
        logging.getLogger().handlers.clear()
        logging.getLogger().setLevel(logging.WARNING)

    @tool
    def closes_its_loop(self) -> int:
        """Close the event loop, as old scripts do at their end."""
        loop = asyncio.get_event_loop()
        try:
            return loop.run_until_complete(_answer())
        finally:
            loop.close()

    @tool
    def at_exit(self, path: str) -> None:
        """Register a function for the end of the process."""
        atexit.register(Path(path).write_text, "done")


class AsyncTools(Tools):
    """The same with async tools."""

    ticks = 0

    async def _tick(self) -> None:
        while True:
            self.ticks += 1
            await asyncio.sleep(0.01)

    @tool
    async def begin(self) -> bool:
        """Start a task that continues between calls."""
        self.task = asyncio.get_running_loop().create_task(self._tick())
        return threading.current_thread() is threading.main_thread()

    @tool
    async def affine_async(self) -> int:
        """Use an object that only the thread that created it may use."""
        return int(self.database.execute("select 2").fetchone()[0])

    @tool
    async def forked_async(self, how: str) -> int:
        """The same as `forked`."""
        return self.forked(how)

    @tool
    def count(self) -> int:
        """The number of times that the task has run."""
        return self.ticks

    @tool
    def rows(self, n: int) -> Iterator[int]:
        """Stream rows from the database."""
        yield from (row[0] for row in self.database.execute(f"values {','.join(['(1)'] * n)}"))
