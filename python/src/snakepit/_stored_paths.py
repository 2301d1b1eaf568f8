"""The paths by which stored data names our classes. They stay the same when a module moves.

Pickles and the checkpoints of LangGraph contain the module of each object, and import it when they are read.
Other releases must read them too, and programs list these paths as those that may be loaded.
"""

from __future__ import annotations

import dataclasses
import importlib
import re
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

_OPS: Final = ("batches", "catalog", "locks", "log", "pools", "programs", "sessions", "subjects", "tools")
# Each stored path, and the module that has its classes.
_MODULES: Final = {
    "snakepit._pages": "snakepit._client._lists",
    "snakepit._tool": "snakepit._tools._tool",
    **{
        f"snakepit._{name}": f"snakepit._values._{name}"
        for name in ("change", "chunks", "content", "variable")
    },
    **{f"snakepit._ops.{name}": f"snakepit._client._ops.{name}" for name in _OPS},
}
_STORED: Final = {module: path for path, module in _MODULES.items()}
# The objects of these modules cannot be stored, but a pickled function can refer to their exported names.
_EXPORTING: Final = re.compile(
    r"snakepit\._(adapter|aio_client|aio_session|document|optimization|programs|serve|session|tool_stream"
    r"|tools\._adapter|transaction|watch)|snakepit\.worker\._steps"
)


def keep_stored_path(name: str) -> None:
    """Give the classes of a module their stored path. Call it in the module's last line."""
    module = sys.modules[_STORED[name]] = sys.modules[name]
    for value in vars(module).values():
        if isinstance(value, type) and value.__module__ == name:
            # From Python 3.13, a new module deletes the line by which `inspect` finds the source.
            line = vars(value).get("__firstlineno__")
            value.__module__ = _STORED[name]
            if line is not None:
                type.__setattr__(value, "__firstlineno__", line)
            if dataclasses.is_dataclass(value):
                type.__setattr__(value, "__setstate__", _set_state)


def _set_state(self: Any, state: Any) -> None:
    """Restore a pickled dataclass. The fields that its release did not have get their defaults."""
    fields = dataclasses.fields(self)
    if isinstance(state, list):
        # A frozen class with slots stores only the values, so new fields must come last.
        state = dict(zip((field.name for field in fields), state, strict=False))
    elif isinstance(state, tuple):
        state = {**(state[0] or {}), **state[1]}
    for field in fields:
        if field.name not in state and field.default is not dataclasses.MISSING:
            object.__setattr__(self, field.name, field.default)
        elif field.name not in state and field.default_factory is not dataclasses.MISSING:
            object.__setattr__(self, field.name, field.default_factory())
    for name, value in state.items():
        object.__setattr__(self, name, value)


def find_spec(path: str) -> ModuleSpec | None:
    """How to import a stored path; None for other names."""
    if path == "snakepit._ops":
        return ModuleSpec(path, None, is_package=True)
    loader: Any = _Alias()
    return ModuleSpec(path, loader) if path in _MODULES or _EXPORTING.fullmatch(path) else None


class _Alias:
    """A loader. `importlib.abc` has its base class, but takes long to import."""

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(_MODULES.get(module.__name__, "snakepit"))
