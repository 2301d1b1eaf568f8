"""Runs a test command, and suspends its processes at random, as an overloaded machine would.

Usage: python -m scripts.test_lib.stress COMMAND…
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import random
import signal
import sys
import threading
from collections import defaultdict
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36
_PAUSES_S = (0.01, 0.01, 0.05, 0.05, 0.2, 1.0)
_GAP_MAX_S = 0.3
# nextest would forward the signals to all tests.
_SPARED = ("cargo", "cargo-nextest", "rustc")


def main(command: list[str]) -> int:
    """Returns the command's exit code."""
    # Detached nodes then remain descendants, and only descendants get signals.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    # No process may stay suspended when this one is terminated.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    child = os.posix_spawnp(command[0], command, os.environ)
    done = threading.Event()
    threading.Thread(target=_disturb, args=[done]).start()
    try:
        while True:
            pid, status = os.wait()
            if pid == child:
                return os.waitstatus_to_exitcode(status)
    except KeyboardInterrupt:
        return 130
    finally:
        done.set()


def _disturb(done: threading.Event) -> None:
    choices = random.Random(os.environ.get("SNAKEPIT_SEED"))  # noqa: S311
    while not done.wait(choices.uniform(0, _GAP_MAX_S)):
        if pids := _descendants():
            with contextlib.suppress(OSError):
                _suspend(choices.choice(pids), choices.choice(_PAUSES_S), done)


def _suspend(pid: int, pause_s: float, done: threading.Event) -> None:
    """Suspend a process for a while. One that its test freezes, before or meanwhile, stays frozen."""
    status = _status(pid)
    if status["Name"] in _SPARED or status["State"][0] not in "RS" or _has_pending_stop(status):
        return
    os.kill(pid, signal.SIGSTOP)
    done.wait(pause_s)
    status = _status(pid)
    if not (status["State"][0] == "T" and _has_pending_stop(status)):
        os.kill(pid, signal.SIGCONT)


def _has_pending_stop(status: dict[str, str]) -> bool:
    return bool(int(status["ShdPnd"], 16) & (1 << (signal.SIGSTOP - 1)))


def _status(pid: int) -> dict[str, str]:
    lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def _descendants() -> list[int]:
    children = defaultdict(list)
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            children[int(_status(pid)["PPid"])].append(pid)
    found = children[os.getpid()]
    for pid in found:
        found.extend(children[pid])
    return found


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
