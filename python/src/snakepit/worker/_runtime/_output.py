"""The worker's log, and the output of calls.

All output goes to the log on standard error, one line per record. That of calls is also captured for their
results. That of calls in sealed sessions is only captured, because logs cannot be erased. Only the runtime's
own logger is configured. The root logger and its handlers belong to the adapter, as in a script.
"""

from __future__ import annotations

import contextlib
import functools
import io
import logging
import os
import re
import sys
import threading
from collections.abc import Callable
from typing import Any, Final, TextIO

from snakepit._proto.worker_v1_pb2 import Result
from snakepit._running import Running, Stream, current, workflow_body
from snakepit._values._known_secrets import hide, hide_in_log
from snakepit._values._redaction import redact
from snakepit._values._scrubbing import scrub

logger: Final = logging.getLogger("snakepit.worker")
# The maximum captured output of each stream, in UTF-8. The end of the output is kept.
OUTPUT_BYTES_MAX: Final = 16 * 1024
# More text is kept until the call ends, so that a secret at the cut is still recognised.
_BUFFER_CHARS: Final = 2 * OUTPUT_BYTES_MAX
# Longer lines are logged in parts.
_LINE_CHARS_MAX: Final = 4096
_UNFINISHED_KEY: Final = re.compile(r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----[\w+/=\r\n]*+\Z")
# The node reads the level of a log line from its first word.
_LEVELS: Final[dict[Stream, str]] = {"stdout": "INFO", "stderr": "WARNING"}
SEALED_PREFIX: Final = "sealed:"
# Nodes of 0.10.0 show the output of calls in `snakepit worker logs` only after this line.
_OMITS_SEALED: Final = "DEBUG snakepit.worker: output of sealed sessions is not logged\n"


class _OneLine(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return hide_in_log(super().format(record)).replace("\n", "\\n")


def set_up(level: str) -> None:
    """Log to standard error from this level on, and capture the output of calls.

    Standard output is redirected to the same file, so that the log has all lines in order.
    """
    os.dup2(2, 1)
    log = open(os.dup(2), "w", encoding="utf-8", errors="backslashreplace", buffering=1)  # noqa: SIM115
    handler = logging.StreamHandler(log)
    handler.setFormatter(_OneLine("%(levelname)s %(name)s: %(message)s"))
    own_logger = logging.getLogger("snakepit")
    own_logger.handlers[:] = [handler]
    own_logger.setLevel(level.upper())
    own_logger.propagate = False
    _Log.stream = log
    streams: Any = sys
    streams.stdout = streams.__stdout__ = WorkerStream(sys.stdout, "stdout")
    streams.stderr = streams.__stderr__ = WorkerStream(sys.stderr, "stderr")


def log_as_printed() -> None:
    """Only hide secrets in the output of calls, for a log that no node reads. Its format may be JSON."""
    _Log.is_for_node = False
    _Log.preamble = ""


@functools.cache
def drop_repeated_records() -> None:
    """Keep replays of workflows from logging their lines again. This can't be undone."""
    create = logging.getLogRecordFactory()

    def create_unless_repeated(*positional: Any, **named: Any) -> logging.LogRecord:
        record = create(*positional, **named)
        if _is_repeated() and record.name != logger.name:
            # `logging` has no global filter, but every handler skips this level.
            record.levelno = logging.NOTSET - 1
        return record

    logging.setLogRecordFactory(create_unless_repeated)


def _is_repeated() -> bool:
    body = workflow_body.get()
    return body is not None and body.is_repeating()


class _StreamBuffer:
    """The output of one call on one stream."""

    __slots__ = ("chars", "line", "parts", "prefix")

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.parts: list[str] = []
        self.chars = 0
        self.line = ""

    def add(self, text: str) -> str:
        """Add text. Returns what is ready for the log, in one piece, because a secret can span lines."""
        self.parts.append(text)
        self.chars += len(text)
        if self.chars > 2 * _BUFFER_CHARS:
            self.parts = ["".join(self.parts)[-_BUFFER_CHARS:]]
            self.chars = _BUFFER_CHARS
        self.line += text
        lines, _, rest = self.line.rpartition("\n")
        if len(rest) > _LINE_CHARS_MAX:
            return self.pop_line()
        if len(lines) < OUTPUT_BYTES_MAX and _UNFINISHED_KEY.search(lines):
            return ""
        self.line = rest
        return lines

    def pop_line(self) -> str:
        """The text that hasn't been logged yet."""
        line, self.line = self.line, ""
        return line

    def tail(self, bytes_max: int, clean: Callable[[str], str]) -> str:
        """The end of the output without secrets, at most `bytes_max` bytes."""
        text = clean("".join(self.parts)).encode(errors="backslashreplace")
        return text[max(0, len(text) - bytes_max) :].decode(errors="ignore")


class CallOutput:
    """The output of one call on both streams. Can be written from several threads."""

    __slots__ = ("_is_sealed", "_is_workflow", "_lock", "_name", "_secrets", "_streams")

    def __init__(
        self, tool: str, call_id: str, session_id: str, job_id: str, secrets: set[str], *, is_workflow: bool
    ) -> None:
        self._secrets = secrets
        self._is_workflow = is_workflow
        self._is_sealed = session_id.startswith(SEALED_PREFIX)
        # Reentrant, because a finalizer or a signal handler can print in the middle of a write.
        self._lock = threading.RLock()
        job = f" [job {_clean_name(job_id)}]" if job_id else ""
        # The call's id comes last, where the node looks for it after a crash.
        self._name = f"tool.{_clean_name(tool)}{job} [{_clean_name(call_id)}]"
        self._streams: dict[Stream, _StreamBuffer] = {}

    def write(self, stream: Stream, text: str) -> None:
        """Store and log printed text."""
        with self._lock:
            buffer = self._streams.get(stream)
            if buffer is None:
                buffer = self._streams[stream] = _StreamBuffer(f"{_LEVELS[stream]} {self._name}: ")
            lines = buffer.add(text)
            if not self._is_sealed and not _is_repeated():
                _log(buffer.prefix, lines, self._clean)

    def fill(self, result: Result, bytes_max: int) -> None:
        """Add the captured output to a result, as far as the result stays below `bytes_max`."""
        room = min(OUTPUT_BYTES_MAX, max(0, bytes_max - result.ByteSize()) // 2)
        with self._lock:
            for stream, buffer in self._streams.items():
                if not self._is_sealed:
                    _log(buffer.prefix, buffer.pop_line(), self._clean)
                setattr(result, stream, buffer.tail(room, self._clean))

    def _clean(self, text: str) -> str:
        text = hide(text, self._secrets)
        return redact(scrub(text) if self._is_workflow else text)


class WorkerStream(io.TextIOWrapper):
    """A worker's `sys.stdout` or `sys.stderr`. Captures the output of calls; other output goes to the log.

    It is a text stream with all attributes, as in a script. Data that is written to `buffer` or to the
    descriptor goes only to the log.
    """

    def __init__(self, standard: TextIO, stream: Stream) -> None:
        # A new file is necessary, because the buffer of the standard stream belongs to another file in a
        # forked process.
        file = io.FileIO(standard.fileno(), "w", closefd=False)
        file.name = standard.name
        super().__init__(
            io.BufferedWriter(file), encoding=standard.encoding, errors=standard.errors, line_buffering=True
        )
        self.mode = "w"  # type: ignore[misc]
        self._stream: Stream = stream

    def write(self, text: str, /) -> int:
        """Write text. Part of the interface of text streams."""
        call = _running_call()
        if not isinstance(text, str):
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        if call is None:
            with _Log.lock:
                super().write(hide_in_log(text))
        else:
            call.write(self._stream, text)
        return len(text)


class CallStream(io.TextIOBase):
    """The same for a process that offers tools. All text also goes to the original stream."""

    def __init__(self, target: TextIO, stream: Stream) -> None:
        super().__init__()
        self._target = target
        self._stream: Stream = stream

    @property
    def target(self) -> TextIO:
        """The original stream."""
        return self._target

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)

    def write(self, text: str) -> int:
        """Write text. Part of the interface of text streams."""
        call = _running_call()
        if call is not None and isinstance(text, str):
            call.write(self._stream, text)
        with _Log.lock:
            return self._target.write(text)

    def flush(self) -> None:
        """Flush the original stream."""
        self._target.flush()

    def __del__(self) -> None:
        """Don't flush the original stream, which its owner may have closed by now."""

    def fileno(self) -> int:
        """The descriptor of the original stream. Data that is written to it is not captured."""
        return self._target.fileno()

    def isatty(self) -> bool:
        """Whether the original stream is a terminal."""
        return self._target.isatty()

    def writable(self) -> bool:
        """Always True."""
        return True

    @property
    def encoding(self) -> str:  # type: ignore[override]
        """The encoding of the original stream."""
        return self._target.encoding

    @property
    def errors(self) -> str | None:  # type: ignore[override]
        """The error handling of the original stream."""
        return self._target.errors


class _Log:
    """The log stream for the output of calls, and whether output is captured in this process."""

    stream: TextIO | None = None
    captures = True
    is_for_node = True
    # Written once, before the first output of a call.
    preamble: str = _OMITS_SEALED
    # Protects the log stream, because text streams are not thread-safe.
    lock = threading.RLock()


def stop_in_child() -> None:
    """Stop capturing in a forked child, whose output belongs to no call. It goes to the log."""
    _Log.captures = False
    # Another thread of the worker may have held the old lock during the fork.
    _Log.lock = threading.RLock()


def _running_call() -> Running | None:
    return current.get() if _Log.captures else None


def _log(prefix: str, lines: str, clean: Callable[[str], str]) -> None:
    if _Log.stream is None or not lines:
        return
    if _Log.is_for_node:
        text = "".join(
            f"{prefix}{line[start : start + _LINE_CHARS_MAX]}\n"
            for line in clean(lines).split("\n")
            for start in range(0, len(line), _LINE_CHARS_MAX)
        )
    else:
        text = f"{clean(lines)}\n"
    # Errors of the log must not fail the tool.
    with _Log.lock, contextlib.suppress(OSError, ValueError):
        _Log.stream.write(_Log.preamble + text)
        _Log.preamble = ""


def _clean_name(name: str) -> str:
    return "".join(character if character.isprintable() and character != "]" else "?" for character in name)
