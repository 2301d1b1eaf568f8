"""Start and end processes, and measure their processor time."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, NamedTuple

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
POLL_INTERVAL_S = 0.02
# Time for a process to end after its standard input was closed.
EXIT_TIMEOUT_S = 5.0


class Stat(NamedTuple):
    """A line of /proc/PID/stat. `started` distinguishes processes that had the same id at different times."""

    pid: int
    parent: int
    session: int
    ended: bool
    used_s: float
    started: int


def stat(pid: int) -> Stat | None:
    """Read /proc/PID/stat; None if there is no such process."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # Includes children that have ended and were waited for.
    used_s = sum(map(int, fields[11:15])) / TICKS_PER_S
    # The first thread can be a zombie while other threads still use files and ports.
    ended = fields[0] in "ZX" and int(fields[17]) <= 1
    return Stat(pid, int(fields[1]), int(fields[3]), ended, used_s, int(fields[19]))


def start_s(pid: int) -> float:
    """Return when a running process started, in seconds since boot."""
    process = stat(pid)
    assert process is not None
    return process.started / TICKS_PER_S


def tree(roots: Iterable[int]) -> list[Stat]:
    """Return these processes, their descendants, and all members of their sessions.

    A descendant whose parent has ended is found only through its session.
    """
    processes = {pid: process for pid in _pids() if (process := stat(pid))}
    members: dict[int, list[int]] = {}
    for process in processes.values():
        for owner in {process.parent, process.session}:
            members.setdefault(owner, []).append(process.pid)
    pending = list(roots)
    visited: dict[int, Stat | None] = {}
    while pending:
        pid = pending.pop()
        if pid not in visited:
            visited[pid] = processes.get(pid)
            pending += members.get(pid, [])
    return [process for process in visited.values() if process]


def used_s(roots: Iterable[int]) -> float:
    """Return the processor time of these processes and their descendants, in seconds."""
    return sum(process.used_s for process in tree(roots))


def clock_s(pid: int) -> float:
    """Return the processor time of one running process. Unlike `used_s`, it is finer than a tick."""
    # The clock's id, as clock_getcpuclockid(3) computes it.
    return time.clock_gettime(~pid << 3 | 2)


def is_running(pid: int) -> bool:
    """Return whether a process is running."""
    process = stat(pid)
    return process is not None and not process.ended


def signal_all(roots: Iterable[int], number: int) -> None:
    """Send a signal to these processes and their descendants."""
    for process in tree(roots):
        _send(process, number)


def end(roots: Iterable[int], timeout_s: float = 10.0, family: Iterable[Stat] = ()) -> None:
    """Send SIGTERM to these processes. Then kill what still runs of them, their descendants and `family`."""
    roots = list(roots)
    known = {process.pid: process for process in (*family, *tree(roots))}
    for pid in roots:
        _send(known.get(pid), signal.SIGTERM)
    deadline = time.monotonic() + timeout_s
    while any(map(is_running, roots)) and time.monotonic() < deadline:
        known |= {process.pid: process for process in tree(roots)}
        time.sleep(POLL_INTERVAL_S)
    for process in known.values():
        _send(process, signal.SIGKILL)
    while any(_still_runs(process) for process in known.values()) and time.monotonic() < deadline + timeout_s:
        time.sleep(POLL_INTERVAL_S)


class Child:
    """A child process in its own session, so that Ctrl-C does not reach it.

    With `piped`, its standard input and output are pipes.
    """

    def __init__(
        self,
        command: list[Any],
        log: Path,
        *,
        env: Mapping[str, str] | None = None,
        piped: bool = False,
        user: str | None = None,
    ) -> None:
        pipe = subprocess.PIPE if piped else None
        with log.open("ab") as file:
            self.process = subprocess.Popen(
                [str(word) for word in command],
                stdin=pipe or subprocess.DEVNULL,
                stdout=pipe or file,
                stderr=file,
                bufsize=0,
                env=os.environ | (env or {}),
                start_new_session=True,
                **_as_user(user),
            )
        self.log = log

    @property
    def pid(self) -> int:
        """The process id."""
        return self.process.pid

    @property
    def pipes(self) -> tuple[IO[bytes], IO[bytes]]:
        """Its standard input and output; only with `piped`."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        return self.process.stdin, self.process.stdout

    def ended(self) -> bool:
        """Return whether the process has ended."""
        return self.process.poll() is not None

    def stop(self, timeout_s: float = 10.0) -> None:
        """End the process and its descendants. With `piped`, first close its input, so that it can exit."""
        family = tree([self.pid])
        if self.process.stdin:
            with suppress(BrokenPipeError, subprocess.TimeoutExpired):
                self.process.stdin.close()
                self.process.wait(EXIT_TIMEOUT_S)
        # After the process has ended, a different process can get its id.
        roots = [] if self.ended() else [self.pid]
        end(roots, timeout_s, [process for process in family if roots or process.pid != self.pid])
        self.process.wait()
        if self.process.stdout:
            self.process.stdout.close()


@contextmanager
def undisturbed() -> Iterator[None]:
    """Ignore SIGINT and SIGTERM, so that a second Ctrl-C does not interrupt the cleanup."""
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def output_of(command: list[Any], *, user: str | None = None, env: Mapping[str, str] | None = None) -> str:
    """Run a program and return its output. If it fails, exit with its error."""
    words = [str(word) for word in command]
    options = {"env": os.environ | (env or {}), **_as_user(user)}
    result = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    if result.returncode != 0:
        raise SystemExit(f"error: {' '.join(words[:3])} failed\n{result.stderr.strip()}")
    return str(result.stdout)


def _as_user(user: str | None) -> dict[str, Any]:
    """Return the options of `subprocess` for another user, who may not reach the current folder."""
    if user is None:
        return {}
    return {"user": user, "group": pwd.getpwnam(user).pw_gid, "extra_groups": [], "cwd": "/"}


def _pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _still_runs(process: Stat) -> bool:
    current = stat(process.pid)
    return current is not None and not current.ended and current.started == process.started


def _send(process: Stat | None, number: int) -> None:
    if process and _still_runs(process):
        with suppress(ProcessLookupError):
            os.kill(process.pid, number)


def resident_mb(pid: int) -> int:
    """Return the resident memory of a process, including its executable."""
    pages = Path(f"/proc/{pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGESIZE") // 10**6
