"""Divides a project's settings between its worker's process and its pool."""

from __future__ import annotations

import json
import os
import re
import shlex
import zlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

from snakepit._local._project import Project
from snakepit.errors import Invalid
from snakepit.worker._runtime import _settings
from snakepit.worker._runtime._settings import CONCURRENCIES, INSTANCES, SLOTS_MAX, ToolSettings

_OF_PROCESS: Final = ("adapter", "concurrency", "cwd", "env", "instance", "slots", "typed_results")
# They describe how nodes start workers, which the container's platform decides instead.
_OF_NODES: Final = (
    "command",
    "credits_per_slot",
    "placement",
    "preload",
    "python",
    "size",
    "start",
    "venv",
)
# Users must know that these have no effect.
_IGNORED: Final = {
    "env_file": "set the secrets as environment variables of the container",
    "env_file_expand": "",
    "protect_jobs": "test a new image against the open jobs first; see docs/guides/capacity.md#updates",
    "protect_jobs_strict": "",
}


def tool_settings(project: Project) -> ToolSettings:
    """The settings of the process. Raises Invalid for a wrong value."""
    settings = project.settings
    slots, concurrency = settings["slots"], settings.get("concurrency", "process")
    for name, is_valid, allowed in (
        ("slots", type(slots) is int and 1 <= slots <= SLOTS_MAX, f"an integer from 1 to {SLOTS_MAX}"),
        ("slots", concurrency != "process" or slots == 1, "1, or set concurrency to thread or asyncio"),
        ("concurrency", concurrency in CONCURRENCIES, f"one of {', '.join(CONCURRENCIES)}"),
        ("instance", settings["instance"] in ("adapter", *INSTANCES), f"adapter, {', '.join(INSTANCES)}"),
        ("typed_results", type(settings["typed_results"]) is bool, "true or false"),
    ):
        if not is_valid:
            raise Invalid(f"{name} in [tool.snakepit] is {settings[name]!r}", hint=f"use {allowed}")
    return ToolSettings(
        adapter=settings["adapter"],
        slots=slots,
        instance=None if settings["instance"] == "adapter" else settings["instance"],
        concurrency=concurrency,
        thread_sensitive=_settings.is_thread_sensitive(os.environ),
        log_level=_settings.log_level(os.environ),
        typed_results=settings["typed_results"],
    )


def environment(project: Project, given: Mapping[str, str]) -> dict[str, str]:
    """The environment that the process needs."""
    own = project.settings.get("env", {})
    if not isinstance(own, dict) or not all(isinstance(value, str) for value in own.values()):
        raise Invalid("env in [tool.snakepit] is not a table of strings", hint='use env.NAME = "value"')
    wanted = {**given, **own}
    if "SNAKEPIT_ENDPOINTS" in given:
        wanted["SNAKEPIT_ENDPOINTS"] = given["SNAKEPIT_ENDPOINTS"]
    # Sets must have the same order in all workers, or a workflow that loops over one can't be replayed.
    wanted["PYTHONHASHSEED"] = wanted.get("PYTHONHASHSEED") or str(zlib.crc32(project.name.encode()))
    # While the worker's stream is open, gRPC's fork handlers sometimes crash a child of `multiprocessing`.
    wanted.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    # Unlike a node, an image may rely on its own PYTHONPATH.
    paths = [str(project.src)] if project.has_src_layout else []
    for value in (own.get("PYTHONPATH", ""), given.get("PYTHONPATH", "")):
        paths += filter(None, value.split(os.pathsep))
    if paths:
        wanted["PYTHONPATH"] = os.pathsep.join(dict.fromkeys(paths))
    return wanted


def pool_settings(project: Project) -> dict[str, Any]:
    """The settings that the project wants its pool to have."""
    others = {*_OF_PROCESS, *_OF_NODES, *_IGNORED}
    own = {name: value for name, value in project.settings.items() if name not in others}
    # A schedule that was deleted from the file would otherwise keep running unnoticed.
    return {"schedules": {}} | own


def ignored_settings(project: Project) -> list[str]:
    """A warning for each setting that doesn't apply to a fleet, although its user would expect that."""
    names = (name for name, hint in _IGNORED.items() if hint and project.settings.get(name))
    return [f"{name} does not apply to a fleet; hint: {_IGNORED[name]}" for name in names]


def describe_difference(project: Project, names: Iterable[str]) -> str:
    """The warning for settings in which the pool differs from the project."""
    wanted = {name: value for name, value in pool_settings(project).items() if name in names}
    assignments = (shlex.quote(f"{name}={_to_toml(value)}") for name, value in wanted.items())
    return (
        f"pool {project.name} and pyproject.toml differ in {', '.join(wanted)}, and the pool decides; "
        f"hint: to apply the file's values, run: snakepit pool set {project.name} {' '.join(assignments)}"
    )


def _to_toml(value: Any) -> str:
    if isinstance(value, dict):
        pairs = (f"{_to_key(key)} = {_to_toml(item)}" for key, item in value.items())
        return "{" + ", ".join(pairs) + "}"
    # JSON's strings, numbers, booleans and their arrays are valid TOML.
    return json.dumps(value, ensure_ascii=False, default=str)


def _to_key(key: str) -> str:
    return key if re.fullmatch("[A-Za-z0-9_-]+", key) else _to_toml(key)
