"""Reads a project's pool settings, as `node/local/src/project.rs` does. A test compares the two."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from snakepit._text import read_text
from snakepit.errors import Invalid

_MANIFEST: Final = "pyproject.toml"
# These decide what a release contains, and aren't settings of its pool.
_RELEASE_SETTINGS: Final = ("include", "exclude", "extras")
_DEFAULTS: Final = {
    "instance": "prefer_worker",
    "cancel_grace_ms": 30_000,
    "drain_timeout_ms": 300_000,
    "typed_results": True,
}
_SLOTS: Final = 100
_NAME_CHARS_MAX: Final = 64
_PATH_HINT: Final = "pass the project's directory or a file in it, such as project=__file__"


@dataclass(frozen=True, slots=True)
class Project:
    """A project's directory, and the name and settings of its pool, including the defaults."""

    dir: Path
    name: str
    settings: Mapping[str, Any]

    @property
    def src(self) -> Path:
        """The directory that has the code in a src layout. It may not exist."""
        return self.dir / "src"

    @property
    def has_src_layout(self) -> bool:
        """Whether the adapter is in `src`, which then precedes installed packages on Python's path."""
        module = re.split("[.:]", self.settings["adapter"])[0]
        return (self.src / module).is_dir() or (self.src / f"{module}.py").is_file()


def read_project(path: str | os.PathLike[str], *, path_hint: str = _PATH_HINT) -> Project:
    """Read the project that contains a file or directory. Raises Invalid if there is none."""
    manifest = _find_manifest(Path(path).resolve(), path_hint)
    try:
        document = tomllib.loads(read_text(manifest))
    except (OSError, ValueError) as error:
        raise Invalid(f"cannot read {manifest}: {error}") from None
    given = _lookup(document, "tool", "snakepit")
    if not isinstance(_lookup(given, "adapter"), str):
        hint = 'add the table [tool.snakepit], with a line such as adapter = "my_tools"'
        raise Invalid(f"{manifest} sets no adapter", hint=hint)
    settings = _DEFAULTS | {name: value for name, value in given.items() if name not in _RELEASE_SETTINGS}
    settings.setdefault("slots", 1 if settings.get("concurrency") == "process" else _SLOTS)
    if settings["slots"] != 1:
        settings.setdefault("concurrency", "thread")
    return Project(manifest.parent, _pool_name(document, manifest.parent), settings)


def _find_manifest(start: Path, hint: str) -> Path:
    if not start.exists():
        raise Invalid(f"{start} does not exist", hint=hint)
    for folder in (start, *start.parents):
        if (folder / _MANIFEST).is_file():
            return folder / _MANIFEST
    raise Invalid(f"there is no {_MANIFEST} in or above {start}", hint=hint)


def _pool_name(document: Mapping[str, Any], folder: Path) -> str:
    name = _lookup(document, "project", "name") or _lookup(document, "tool", "poetry", "name")
    if isinstance(name, str):
        return name.replace(".", "-")
    return "-".join(re.findall("[A-Za-z0-9_]+", folder.name))[:_NAME_CHARS_MAX]


def _lookup(table: Any, *keys: str) -> Any:
    for key in keys:
        table = table.get(key) if isinstance(table, dict) else None
    return table
