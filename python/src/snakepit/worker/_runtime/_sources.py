"""Finds the source files of a project or package, including those that are only imported later."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Final

_OTHER_FOLDERS: Final = frozenset(("__pycache__", "node_modules", "site-packages", "dist-packages"))
_ENVIRONMENT_MARKS: Final = frozenset(("pyvenv.cfg", "conda-meta"))


def find(folder: str, prefix: str = "", *, is_below_code: bool = True) -> Iterator[tuple[str, str]]:
    """The name and the file of each module below a folder. `prefix` is its package's name, with a dot.

    The search ends after two levels without Python files, because folders of data can be very large.
    """
    entries: list[os.DirEntry[str]] = []
    with contextlib.suppress(OSError), os.scandir(folder) as listing:
        entries = [entry for entry in listing if not entry.name.startswith(".")]
    files = [entry for entry in entries if entry.name.endswith(".py") and os.path.isfile(entry)]
    for file in files:
        yield f"{prefix}{file.name[:-3]}".removesuffix(".__init__"), file.path
    if not (files or is_below_code):
        return
    for entry in entries:
        if _may_have_modules(entry):
            yield from find(entry.path, f"{prefix}{entry.name}.", is_below_code=bool(files))


def _may_have_modules(entry: os.DirEntry[str]) -> bool:
    if "." in entry.name or entry.name in _OTHER_FOLDERS or not entry.is_dir(follow_symlinks=False):
        return False
    return not any(os.path.exists(os.path.join(entry.path, mark)) for mark in _ENVIRONMENT_MARKS)
