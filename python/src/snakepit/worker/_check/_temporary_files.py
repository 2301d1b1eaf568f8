"""Tracks what replays create through `tempfile`. Nobody else knows these paths, so writing is harmless."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from pathlib import Path
from typing import Any, Final

CREATION_EVENTS: Final = ("tempfile.mkstemp", "tempfile.mkdtemp")
# The arguments of these audit events begin with a path, and end with its `dir_fd`.
_PATH_EVENTS: Final = ("os.remove", "os.rmdir", "os.mkdir", "os.chmod", "os.utime")


class TemporaryFiles:
    """Only the default directory counts. Another one may be an outbox that some process watches."""

    def __init__(self) -> None:
        self._paths: set[Path] = set()
        self._root: Path | None = None
        # The first call writes a file, and fails if no directory is writable.
        with contextlib.suppress(OSError):
            self._root = _resolve(tempfile.gettempdir())

    def add(self, name: str | bytes) -> None:
        """Note a file or directory that `tempfile` is about to create."""
        path = _resolve(name)
        if path.parent == self._root:
            self._paths.add(path)

    def allows(self, event: str, arguments: tuple[Any, ...]) -> bool:
        """Whether an audit event affects only temporary files."""
        if event in ("open", "os.truncate"):
            path = _resolve(arguments[0])
            # To create a file, `tempfile` passes its directory to `open`.
            return path == self._root or self._contains(path)
        if event == "os.rename":
            source, target, source_fd, target_fd = arguments
            return self._contains(_resolve(source, source_fd)) and self._contains(_resolve(target, target_fd))
        return event in _PATH_EVENTS and self._contains(_resolve(arguments[0], arguments[-1]))

    def remove(self) -> None:
        """Delete what the replays have left."""
        for path in list(self._paths):
            shutil.rmtree(path, ignore_errors=True)
            with contextlib.suppress(OSError):
                path.unlink()

    def _contains(self, path: Path) -> bool:
        return not self._paths.isdisjoint((path, *path.parents))


def _resolve(file: int | str | bytes, dir_fd: int = -1) -> Path:
    name = f"/proc/self/fd/{file}" if isinstance(file, int) else os.fsdecode(file)
    return Path(f"/proc/self/fd/{dir_fd}" if dir_fd >= 0 else "", name).resolve()
