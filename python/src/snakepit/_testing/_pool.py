"""The pool that the in-memory worker belongs to: a project's, or else one with a single slot."""

from __future__ import annotations

import contextlib
import math
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from snakepit._local._project import Project
from snakepit._offers.source import Source, create_host
from snakepit._testing import _support
from snakepit._testing._settings import check_settings
from snakepit.errors import Invalid
from snakepit.worker._host import Host
from snakepit.worker._runtime._settings import CONCURRENCIES, INSTANCES, SLOTS_MAX


class Pool:
    """Pool settings. `adapter` and `typed_results` override those of the project unless they are None."""

    def __init__(self, adapter: Source | None, project: Project | None, typed_results: bool | None) -> None:
        if adapter is None and project is None:
            raise Invalid("there are no tools to test", hint="pass project=__file__, or an adapter")
        settings = {} if project is None else project.settings
        _validate(settings)
        check_settings(settings)
        self.project = project
        self.name = "" if project is None else project.name
        self.slots: int = settings.get("slots", 1)
        self.concurrency = settings.get("concurrency")
        self.call_timeout_s: float = settings.get("call_timeout_ms", math.inf) / 1000
        self._adapter = settings["adapter"] if adapter is None else adapter
        self._instance = settings.get("instance") if settings.get("instance") in INSTANCES else None
        self._typed_results = settings.get("typed_results", True) if typed_results is None else typed_results

    def load(self) -> Host:
        """Load the adapter."""
        return create_host(
            self._adapter,
            slots=self.slots,
            typed_results=self._typed_results,
            instance=self._instance,
            concurrency=self.concurrency,
        )

    def serves(self, name: str) -> bool:
        """Whether this pool runs calls and jobs that have `name` as their option `pool`."""
        return self.project is None or name in ("", self.name)

    def check_name(self, name: str) -> None:
        """Warn if `serves` can only guess. A local cluster calls the pool of an adapter `default`."""
        if name not in ("", "default") and self.project is None:
            _support.warn(f"ignores pool={name!r}", "pass project= to give the pool a name")

    @contextlib.contextmanager
    def environment(self) -> Iterator[None]:
        """Give this process the import path and the environment variables of the project's workers."""
        with contextlib.ExitStack() as undo:
            if (project := self.project) is not None:
                sys.path.insert(0 if project.has_src_layout else len(sys.path), str(project.src))
                sys.path.insert(0, str(project.dir))
                undo.callback(_remove_import_paths, str(project.src), str(project.dir))
                for name, value in project.settings.get("env", {}).items():
                    undo.callback(_restore_variable, name, os.environ.get(name))
                    os.environ[name] = value
            yield


def _validate(settings: Mapping[str, Any]) -> None:
    """Raise Invalid for a value that a node would reject, among the settings that take effect here."""
    slots_max = 1 if settings.get("concurrency") == "process" else SLOTS_MAX
    env = settings.get("env", {})
    is_valid = {
        "slots": settings.get("slots") in range(1, slots_max + 1),
        "concurrency": settings.get("concurrency") in CONCURRENCIES,
        "instance": settings.get("instance") in ("adapter", *INSTANCES),
        "typed_results": isinstance(settings.get("typed_results"), bool),
        "cancel_yield_ms": settings.get("cancel_yield_ms") == settings.get("cancel_grace_ms"),
        "call_timeout_ms": isinstance(settings.get("call_timeout_ms"), int),
        "env": isinstance(env, dict) and all(isinstance(value, str) for value in env.values()),
    }
    for name in settings:
        if not is_valid.get(name, True):
            raise Invalid(f"{name} in [tool.snakepit] is not valid", hint="see docs/reference/settings.md")


def _remove_import_paths(*paths: str) -> None:
    for path in paths:
        if path in sys.path:
            sys.path.remove(path)


def _restore_variable(name: str, value: str | None) -> None:
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
