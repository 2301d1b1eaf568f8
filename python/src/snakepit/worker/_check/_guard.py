"""Stops a replay before it has an effect. This catches mistakes, and is no sandbox: C code can bypass it."""

from __future__ import annotations

import gc
import io
import os
import socket
import ssl
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any, Final, NoReturn

from snakepit._own_code import is_own
from snakepit._running import workflow_body
from snakepit.worker._check._temporary_files import CREATION_EVENTS, TemporaryFiles
from snakepit.worker._workflows._body import Body

_SOCKET: Final = "uses a socket"
_FILE: Final = "writes a file"
_PROCESS: Final = "starts or signals a process"
_EFFECTS_BY_AUDIT_EVENT: Final = {
    **dict.fromkeys(("socket.connect", "socket.sendto", "socket.sendmsg"), _SOCKET),
    **dict.fromkeys(("os.remove", "os.rename", "os.mkdir", "os.rmdir", "os.truncate"), _FILE),
    **dict.fromkeys(("os.link", "os.symlink", "os.chmod", "os.chown", "os.utime"), _FILE),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.fork", "os.exec", "os.posix_spawn"), _PROCESS),
    **dict.fromkeys(("os.kill", "os.killpg"), _PROCESS),
    "sqlite3.connect": "opens a database",
}
_WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
# These modules call exporters and log sinks, and ignore their exceptions.
_TELEMETRY: Final = ("opentelemetry.sdk.trace.export", "loguru._handler")


class EffectRefused(BaseException):
    """Unwinds code that was about to have an effect. Catching it doesn't change the verdict."""


class Guard:
    """Covers all threads of the process, because a workflow's function can start its own."""

    def __init__(self) -> None:
        self.is_active = True
        # The first effect since this was last cleared.
        self.refused = ""
        self._thread = threading.current_thread()
        self._background_threads = set(threading.enumerate()) - {self._thread}
        self._temporary_files = TemporaryFiles()
        _discard_writes_to_open_files()
        # An import inside a function would otherwise write a file.
        sys.dont_write_bytecode = True
        sys.addaudithook(self._audit)
        # Connections that the adapter has already opened raise no audit events.
        for kind in (socket.socket, ssl.SSLSocket):
            for name in ("send", "sendall", "sendto"):
                setattr(kind, name, self._guard_send(getattr(kind, name)))

    def close(self) -> None:
        """Allow effects again, and delete the temporary files of the replays."""
        self.is_active = False
        self._temporary_files.remove()

    def refuse(self, effect: str) -> NoReturn:
        """Stop the current replay. `effect` says what its code does."""
        if _is_sending_telemetry():
            raise RuntimeError("the check of open jobs sends no telemetry")
        body = workflow_body.get()
        thread = threading.current_thread()
        location = _location()
        if isinstance(body, Body):
            # An effect in a `finally` block can't change a verdict that is already fixed.
            spoils_verdict = not body.is_closed
        else:
            # A thread without the program's code is a library's, such as one that sends error reports.
            is_programs_thread = bool(location) and thread not in self._background_threads
            spoils_verdict = thread is self._thread or is_programs_thread
        if spoils_verdict:
            self.refused = self.refused or effect + location
        raise EffectRefused

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        effect = _EFFECTS_BY_AUDIT_EVENT.get(event)
        if event == "open" and arguments[2] & _WRITE_FLAGS and arguments[0] != os.devnull:
            effect = _FILE
        if not self.is_active or (event == "socket.connect" and arguments[0].type == socket.SOCK_DGRAM):
            return
        if event in CREATION_EVENTS:
            self._temporary_files.add(arguments[0])
        elif effect is not None and not self._temporary_files.allows(event, arguments):
            self.refuse(effect)

    def _guard_send(self, send: Callable[..., Any]) -> Callable[..., Any]:
        def guarded(connection: socket.socket, *arguments: Any, **named: Any) -> Any:
            # Datagrams, such as those of statsd, may get lost anyway.
            if self.is_active and connection.type == socket.SOCK_DGRAM:
                return memoryview(arguments[0]).nbytes
            # An event loop wakes itself through a socket pair, whose ends have no names.
            if self.is_active and connection.getpeername():
                self.refuse(_SOCKET)
            return send(connection, *arguments, **named)

        return guarded


def _is_sending_telemetry() -> bool:
    frames = traceback.walk_stack(sys._getframe())
    return any(frame.f_globals.get("__name__") in _TELEMETRY for frame, _ in frames)


def _location() -> str:
    """The program's line that is running. The effect itself may be deep inside a library."""
    for frame, line in traceback.walk_stack(sys._getframe()):
        module = str(frame.f_globals.get("__name__"))
        if module != "__main__" and is_own(module):
            return f" at {os.path.basename(frame.f_code.co_filename)}:{line}"
    return ""


def _discard_writes_to_open_files() -> None:
    """No hook sees `print(file=…)`, so the adapter's write-only files get another target."""
    with open(os.devnull, "wb") as null:
        for file in gc.get_objects():
            is_output = type(file) is io.FileIO and not file.closed and not file.readable()
            if is_output and os.path.isfile(file.fileno()):
                os.dup2(null.fileno(), file.fileno())
