"""Tells the program's own code from libraries. The answer is the same in a checkout and in a release."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import os
import sys
from pathlib import Path
from typing import Final

from snakepit._running import current

_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep
# conda and system package managers build every library from a folder, and may leave a record of that.
_PROJECT_INSTALLERS: Final = ("pip", "uv", "poetry", "pdm")


def is_own(module: str) -> bool:
    """Whether a module is no library, or is in the same package as the running tool."""
    package = module.partition(".")[0]
    call = current.get()
    is_beside_tool = call is not None and package == call.module.partition(".")[0]
    return package != "snakepit" and (is_beside_tool or not is_library(module))


def is_library(module: str) -> bool:
    """Whether a module is part of Python or Snakepit, or was installed from anything but a source folder.

    Path dependencies and workspace members are editable during development, but a deploy installs them.
    """
    package = module.partition(".")[0]
    if package == "snakepit" or package in sys.stdlib_module_names:
        return True
    file = file_of(sys.modules.get(module)) or file_of(sys.modules.get(package))
    return bool(file) and _is_library_file(file)


def is_installed(file: str) -> bool:
    """Whether a file is in one of the interpreter's folders, beside unrelated packages."""
    return file.startswith(_STANDARD_LIBRARY) or "/site-packages/" in file or "/dist-packages/" in file


def file_of(module: object) -> str:
    """The file of a module; empty if it has none."""
    # An ordinary lookup would load lazy modules.
    file = inspect.getattr_static(module, "__file__", None)
    return file if isinstance(file, str) else ""


@functools.cache
def _is_library_file(file: str) -> bool:
    if _is_recorded(Path(file), from_source=True):
        return False
    # `pip install --target` can use any folder.
    return is_installed(file) or _is_recorded(Path(file), from_source=False)


def _is_recorded(file: Path, *, from_source: bool) -> bool:
    return any(
        file.relative_to(folder).as_posix() in _recorded_files(folder, from_source=from_source)
        for folder in file.parents
    )


@functools.cache
def _recorded_files(folder: Path, *, from_source: bool) -> frozenset[str]:
    """The files of a folder's distributions: either of those built from a source folder, or of the others."""
    lines: list[str] = []
    with contextlib.suppress(OSError):
        for record in folder.glob("*.dist-info/RECORD"):
            if _is_from_source(record.parent) == from_source:
                lines += record.read_text("utf-8", "replace").splitlines()
    return frozenset(line.partition(",")[0] for line in lines)


def _is_from_source(metadata: Path) -> bool:
    try:
        origin = json.loads((metadata / "direct_url.json").read_bytes())
        installer = (metadata / "INSTALLER").read_text("utf-8").lower()
    except (OSError, ValueError):
        return False
    return "dir_info" in origin and installer.startswith(_PROJECT_INSTALLERS)
