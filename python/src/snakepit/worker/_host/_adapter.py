"""Loads an adapter, finds its tools and creates its instances."""

from __future__ import annotations

import contextlib
import faulthandler
import functools
import importlib
import inspect
import os
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from types import ModuleType
from typing import Any, Final

from snakepit._client._adapter import Adapter
from snakepit._proto.snakepit_bridge_pb2 import SESSION_USE_OPTIONAL, SESSION_USE_REQUIRED
from snakepit._proto.worker_v1_pb2 import Call
from snakepit._tools import _django, _origins
from snakepit._tools._importing import importing
from snakepit.errors import Invalid, NotFound
from snakepit.worker._host._constructor import refuse_arguments
from snakepit.worker._host._entries import EXECUTE_TOOL, Entry, find_tools, has_tools, logger, name_of_source
from snakepit.worker._host._hooks import HOOKS, find_non_hooks
from snakepit.worker._host._modules import is_different, unserved
from snakepit.worker._runtime import _code
from snakepit.worker._runtime._settings import Concurrency, Instance

# Selects the result format of an old Snakepit version; see docs/reference/compatibility.md.
LEGACY_RESULTS: Final = "SNAKEPIT_LEGACY_RESULTS"
# Attributes of adapters that expect a context object; see `_interface`.
_CONTEXT_MARKS: Final = (
    "set_session_context",
    "register_with_session",
    "register_with_session_async",
    "legacy_results",
)
# A slow import logs its stack at these intervals, to distinguish it from one that hangs.
_STACKS_INTERVAL_S: Final = 30.0
_UNSERVED_SHOWN: Final = 5
_DEPLOY_WARNING: Final = "snakepit.deploy_warning"
_TAKING_TURNS: Final = (
    'with concurrency = "asyncio", each worker runs one workflow at a time, even an async one; '
    'hint: set concurrency = "thread" if your code is thread-safe'
)


class Host:
    """A loaded adapter: a class or a module."""

    def __init__(
        self, source: type | ModuleType, *, instance: Instance | None, slots: int, typed_results: bool = False
    ) -> None:
        self.source = source
        self.is_class = isinstance(source, type)
        # The return annotations of Elixir's adapters are never used, so they needn't resolve.
        typed_results = typed_results and not _expects_context(source, {})
        self.entries, self.specs = find_tools(source, typed_results=typed_results)
        self._dispatcher = self.entries.get(EXECUTE_TOOL) if self.is_class else None
        if self._dispatcher is not None and not self._dispatcher.dispatches:
            self._dispatcher = None
        if not self.entries:
            raise Invalid(f"{self.name} has no tools", hint=_suggest_tools(source))
        if isinstance(source, type):
            refuse_arguments(source)
        self._non_hooks = find_non_hooks(source, (entry.function for entry in self.entries.values()))
        # A module exists once per process.
        self.per_worker = not isinstance(source, type) or _is_per_worker(source, instance)
        if not self.per_worker and self._has_async_hook:
            self.entries = {name: replace(entry, needs_loop=True) for name, entry in self.entries.items()}
            self._dispatcher = self._dispatcher and self.entries[EXECUTE_TOOL]
        self.expects_context = self._dispatcher is not None or _expects_context(source, self.entries)
        if self.expects_context:
            self._ignore_result_types()
        if self.expects_context or (isinstance(source, type) and issubclass(source, Adapter)):
            # Each of their methods can reach the session, so a signature does not show which tools use it.
            for spec in self.specs:
                if spec.session != SESSION_USE_REQUIRED:
                    spec.session = SESSION_USE_OPTIONAL
        if self.per_worker and slots > 1 and self.is_class and hasattr(source, "set_session_context"):
            raise Invalid(
                f"{name_of_source(source)} stores the session in the instance (set_session_context), so one "
                f"instance cannot serve {slots} calls at the same time",
                hint="use one instance per request, or one slot",
            )

    def _ignore_result_types(self) -> None:
        """An adapter that expects a context has its own encoding of results, whatever its pool says."""
        self.entries = {name: replace(entry, results=None) for name, entry in self.entries.items()}
        for spec in self.specs:
            spec.output_schema_json = ""

    @property
    def name(self) -> str:
        """The import path of the class or module."""
        return name_of_source(self.source)

    @functools.cached_property
    def code(self) -> str:
        """The code identity; empty if it is not known."""
        return _code.identify(self.source, (entry.function for entry in self.entries.values()))

    @property
    def is_async(self) -> bool:
        """Whether a tool or hook is a coroutine function, and so needs a running event loop."""
        return self._has_async_hook or any(it.is_async or it.is_workflow for it in self.entries.values())

    @property
    def _has_async_hook(self) -> bool:
        return any(inspect.iscoroutinefunction(self.hook(self.source, name)) for name in HOOKS)

    def require_thread_safe(self) -> None:
        """Raise Invalid if the adapter is not thread-safe. If it expects a context, it must declare that."""
        declared = getattr(self.source, "__thread_safe__", None)
        if declared is not None and not declared:
            raise Invalid(
                f"{name_of_source(self.source)} has __thread_safe__ = False and cannot run on threads",
                hint="run it with concurrency process",
            )
        if self.expects_context and not declared:
            raise Invalid(
                f"{name_of_source(self.source)} does not declare __thread_safe__ = True, which threads need",
                hint="declare it if the adapter is thread-safe, or run it with concurrency process",
            )

    def find(self, tool: str) -> Entry:
        """The entry for a tool. Raises NotFound."""
        if self._dispatcher is not None:
            return self._dispatcher
        entry = self.entries.get(tool)
        if entry is None:
            known = ", ".join(sorted(self.entries))
            raise NotFound(f"tool not found: {tool}", hint=f"{name_of_source(self.source)} has {known}")
        return entry

    def find_mismatch(self, call: Call, entry: Entry) -> str:
        """Why a typed call must not run this tool; empty unless it is known to mean another function."""
        if _origins.KEY not in call.metadata or call.job.has_journal or isinstance(self.source, type):
            return ""
        origin = call.metadata[_origins.KEY]
        if not is_different(self.source, entry.function, origin):
            return ""
        return (
            f"the caller means {origin.replace(':', '.')}, but the tool {call.tool} is from "
            f"{entry.function.__module__}; hint: rename one with name=, and import both into {self.name}"
        )

    def hook(self, instance: object, name: str) -> Callable[[], Any] | None:
        """An instance's `initialize` or `cleanup` hook, if it has one."""
        hook = None if name in self._non_hooks else getattr(instance, name, None)
        return hook if callable(hook) else None

    def new_instance(self) -> Any:
        """Create an instance. If the adapter is a module, return the module itself."""
        return self.source() if isinstance(self.source, type) else self.source


def load(
    path: str,
    *,
    instance: Instance | None = None,
    slots: int = 1,
    concurrency: Concurrency | None = None,
    typed_results: bool = False,
) -> Host:
    """Import `pkg.mod`, `pkg.mod.Class` or `pkg.mod:Class`. Raises Invalid if it fails or has no tools."""
    host = Host(_import(path), instance=instance, slots=slots, typed_results=typed_results)
    if concurrency == "thread":
        host.require_thread_safe()
    # The other tools work, so the worker starts. A node reads these keys when it tests a new release.
    if problem := _describe_unserved(host):
        logger.warning("%s", problem)
        host.specs[0].metadata[_DEPLOY_WARNING] = problem
    if concurrency == "asyncio" and slots > 1 and any(it.is_workflow for it in host.entries.values()):
        logger.warning("%s", _TAKING_TURNS)
        metadata = host.specs[0].metadata
        metadata[_DEPLOY_WARNING] = "\n".join(filter(None, [metadata.get(_DEPLOY_WARNING), _TAKING_TURNS]))
        # For `snakepit doctor`.
        metadata["snakepit.workflows_take_turns"] = host.name
    return host


def _describe_unserved(host: Host) -> str:
    if isinstance(host.source, ModuleType) and (names := sorted(set(unserved(host.source, host.entries)))):
        shown = ", ".join(names[:_UNSERVED_SHOWN]) + (" and others" if names[_UNSERVED_SHOWN:] else "")
        module, _, name = names[0].rpartition(".")
        hint = f"import each tool into {host.name} under a unique name, as in `from {module} import {name}`"
        if name in host.entries:
            hint = f"two tools are named {name}, so rename one with name=, and import it with `as`"
        return f"the adapter doesn't serve {shown}; hint: {hint}"
    return ""


def preload(path: str) -> None:
    """Import an adapter without using it. Raises Invalid if it does not exist."""
    _import(path)
    # Forked workers must not share a socket to the database.
    _django.close_connections(keep_reusable=False)


def _import(path: str) -> type | ModuleType:
    if "" not in sys.path:
        sys.path.insert(0, "")
    # A project's `src` comes last, as if it were installed, so that `src/logging.py` hides nothing.
    src = os.environ.get("SNAKEPIT_WORKER_SRC", "")
    if os.path.isdir(src) and src not in sys.path:
        sys.path.append(src)
    # The zygote may have looked for the module before it was written.
    importlib.invalidate_caches()
    with log_stacks(), _code.observing(path):
        return _find(path)


def _find(path: str) -> type | ModuleType:
    separator = ":" if ":" in path else "."
    if separator == "." and (module := _module(path)) is not None:
        return module
    module_path, _, name = path.rpartition(separator)
    if not module_path:
        raise _missing(path)
    module = _module(module_path)
    if module is None:
        raise _missing(module_path)
    adapter_class = getattr(module, name, None)
    if not isinstance(adapter_class, type):
        raise Invalid(f"{module_path} has no class {name}", hint="give pkg.mod.Class or pkg.mod")
    return adapter_class


def _missing(module: str) -> Invalid:
    folder = "a directory that no longer exists"
    with contextlib.suppress(OSError):
        folder = os.getcwd()
    hint = f"correct the adapter's name, or put the module into {folder} or a folder in PYTHONPATH"
    return Invalid(f"there is no module {module}", hint=hint)


def _module(path: str) -> ModuleType | None:
    """Import a module; None if it does not exist. Import errors inside the module are raised."""
    try:
        with importing(path):
            return importlib.import_module(path)
    except ModuleNotFoundError as error:
        # The name in a subclass may be something else, such as a distribution in `PackageNotFoundError`.
        if type(error) is ModuleNotFoundError and f"{path}.".startswith(f"{error.name}."):
            return None
        raise


@contextlib.contextmanager
def log_stacks(interval_s: float = _STACKS_INTERVAL_S) -> Iterator[None]:
    """Write the stacks of all threads to standard error at regular intervals, until the block ends.

    Uses the descriptor and not Python's streams, because the import may hold any lock.
    """
    faulthandler.dump_traceback_later(interval_s, repeat=True, file=2)
    try:
        yield
    finally:
        faulthandler.cancel_dump_traceback_later()


def _suggest_tools(source: type | ModuleType) -> str:
    """A hint for an adapter without tools. The module may be right, but not name its class."""
    for name, value in vars(source).items() if isinstance(source, ModuleType) else ():
        if isinstance(value, type) and value.__module__ == source.__name__ and has_tools(value):
            return f"its class {name} has tools: use {source.__name__}.{name} as adapter"
    return "decorate functions with @tool, or define execute_tool"


def _is_per_worker(source: type, instance: Instance | None) -> bool:
    """Whether one instance of the class serves all calls. `instance` is the setting of the pool."""
    if instance != "prefer_worker":
        return (instance or getattr(source, "instance", "request")) == "worker"
    # The value in our base class is a default, not a choice of the user.
    owners = (base for base in source.__mro__ if base is not Adapter and "instance" in vars(base))
    return getattr(next(owners, None), "instance", None) != "request"


def _expects_context(source: type | ModuleType, entries: dict[str, Entry]) -> bool:
    return (
        any(hasattr(source, name) for name in _CONTEXT_MARKS)
        or any(hasattr(entry.function, "_tool_metadata") for entry in entries.values())
        or bool(os.environ.get(LEGACY_RESULTS))
    )
