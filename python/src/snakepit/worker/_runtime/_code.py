"""Code identity: the release that a worker runs, or a digest of its adapter's source files."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import inspect
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, Final

from snakepit._own_code import file_of, is_installed
from snakepit.worker._runtime import _sources

RELEASE: Final = "SNAKEPIT_RELEASE"
_DIGITS: Final = 12
# The spec of each module, and the digest of its file at the time of that import. Reloading a module replaces
# its spec. Forked workers inherit all this with the modules.
_imported: Final[dict[str, tuple[object, bytes]]] = {}


class _Observer:
    """A finder that only reads files. They may be replaced during a slow import, or before a fork."""

    def __init__(self, adapter: str) -> None:
        self._package = re.split("[.:]", adapter)[0]
        self.digests: dict[str, bytes] = {}

    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        with contextlib.suppress(Exception):
            spec = PathFinder.find_spec(name, path)
            file = (spec and spec.origin) or ""
            if file.endswith(".py") and (_top(name) == self._package or not is_installed(file)):
                self.digests[name] = _read(file)
        return None


@contextlib.contextmanager
def observing(adapter: str) -> Iterator[None]:
    """Remember the content of the files that the block imports."""
    observer = _Observer(adapter)
    if not _release():
        sys.meta_path.insert(0, observer)
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):
            sys.meta_path.remove(observer)
        for name, digest in list(observer.digests.items()):
            if (spec := _spec_of(name)) is not None:
                _imported[name] = (spec, digest)


def identify(source: type | ModuleType, tools: Iterable[Callable[..., Any]]) -> str:
    """The identity of an adapter; empty if it has no readable source."""
    if release := _release():
        return release
    try:
        module = source.__module__ if isinstance(source, type) else _name_of(source)
        parts_of = functools.cache(_parts)
        parts = dict(parts_of(module))
        # The same files may contain several adapters.
        chosen = [module, source.__qualname__ if isinstance(source, type) else ""]
        # A list of functions has no module of its own, and a notebook has no file.
        for tool in () if parts else map(inspect.unwrap, tools):
            parts |= parts_of(tool.__module__) or {tool.__qualname__: inspect.getsource(tool).encode()}
            chosen.append(tool.__qualname__)
    except (OSError, TypeError, AttributeError):
        return ""
    description = repr((sorted(chosen), sorted(parts.items())))
    return hashlib.sha256(description.encode()).hexdigest()[:_DIGITS] if parts else ""


def read_sources(folder: str, prefix: str = "") -> dict[str, bytes]:
    """The digests of the modules below a folder, by name. Unreadable files can't be imported either."""
    digests = {}
    for name, file in _sources.find(folder, prefix):
        with contextlib.suppress(OSError):
            digests[name] = _read(file)
    return digests


def _parts(name: str) -> dict[str, bytes]:
    """`_modules`, and those that a tool may import later: the rest of its project, or else of its package."""
    loaded = _modules(name)
    if not loaded or _top(name) == "snakepit":
        return loaded
    file = file_of(sys.modules[name])
    root = _root(name, file)
    project = os.path.dirname(root) if os.path.basename(root) == "src" else root
    if not is_installed(file) and os.path.isfile(os.path.join(project, "pyproject.toml")):
        return read_sources(root) | loaded
    return read_sources(os.path.join(root, _top(name)), f"{_top(name)}.") | loaded


def _release() -> str:
    release = os.environ.get(RELEASE, "")
    return release if re.fullmatch(f"[0-9a-f]{{{_DIGITS}}}", release) else ""


def _modules(name: str) -> dict[str, bytes]:
    """The digests of a module and of the loaded modules of its package and its folder, by module name."""
    own_file = file_of(sys.modules.get(name))
    if not os.path.isfile(own_file):
        return {}
    root, has_siblings = _root(name, own_file), not is_installed(own_file)
    # The runtime isn't part of any adapter, not even of its own demo.
    package = name.rpartition(".")[0] if _top(name) == "snakepit" else _top(name)
    files = {name: own_file}
    for other, module in list(sys.modules.items()):
        if not (file := file_of(module)).endswith(".py"):
            continue
        may_be_sibling = has_siblings and _top(other) not in {"snakepit", "__main__"}
        if f"{other}.".startswith(f"{package}.") or (may_be_sibling and _root(other, file) == root):
            files[other] = file
    return {other: _digest(other, file) for other, file in files.items()}


def _digest(name: str, file: str) -> bytes:
    spec, digest = _imported.get(name, (None, b""))
    return digest if digest and spec is _spec_of(name) else _read(file)


def _spec_of(name: str) -> object:
    return inspect.getattr_static(sys.modules.get(name), "__spec__", None)


def _name_of(module: ModuleType) -> str:
    return module.__name__ if sys.modules.get(module.__name__) is module else ""


def _top(name: str) -> str:
    return name.partition(".")[0]


def _root(name: str, file: str) -> str:
    """The folder in `sys.path` from which a module was imported."""
    depth = name.count(".") + 1 + (os.path.basename(file) == "__init__.py")
    return os.path.abspath(file).rsplit(os.sep, depth)[0]


def _read(file: str) -> bytes:
    with open(file, "rb") as source:
        return hashlib.sha256(source.read()).digest()
