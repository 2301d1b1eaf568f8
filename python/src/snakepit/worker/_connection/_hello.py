"""The first message from a worker to a node."""

from __future__ import annotations

import os
import platform
import sys
import sysconfig
from typing import Any, Final

from snakepit._proto.worker_v1_pb2 import Hello
from snakepit._version import __version__
from snakepit.worker._host import Host
from snakepit.worker._runtime._settings import Concurrency

PROTOCOL: Final = 1
# Workflows need `Results.appends`. This makes an older node refuse the worker before it dispatches any job.
PROTOCOL_WITH_WORKFLOWS: Final = 2
# The additions to the protocol that this package supports; see `Hello.revision`.
REVISION: Final = 6


def hello(
    host: Host,
    *,
    slots: int,
    credits: int,
    concurrency: Concurrency | None = None,
    thread_sensitive: bool = False,
) -> Hello:
    """The part of the message that describes this process and its tools."""
    all_share_a_thread = concurrency == "asyncio" or thread_sensitive
    single_thread_tools = [
        name
        for name, entry in host.entries.items()
        if slots > 1 and not entry.is_async and (all_share_a_thread or entry.thread_sensitive)
    ]
    has_workflows = any(entry.is_workflow for entry in host.entries.values())
    return Hello(
        protocol=PROTOCOL_WITH_WORKFLOWS if has_workflows else PROTOCOL,
        revision=REVISION,
        pid=os.getpid(),
        tools=host.specs,
        slots=slots,
        credits=credits,
        python_version=platform.python_version(),
        sdk_version=__version__,
        concurrency=concurrency or ("thread" if slots > 1 else "process"),
        code=host.code,
        gil=has_gil(),
        single_thread_tools=single_thread_tools,
    )


def gil_warning() -> str:
    """A warning if a free-threaded interpreter runs only one thread at a time; otherwise empty."""
    if not sysconfig.get_config_var("Py_GIL_DISABLED") or not has_gil():
        return ""
    return (
        "this Python is free-threaded, but an extension module has enabled the GIL: slots do not "
        "run in parallel; hint: see `snakepit doctor`, or set PYTHON_GIL=0 in the pool's env if all modules "
        "support it"
    )


def has_gil() -> bool:
    """Whether the interpreter has a global lock, so that only one thread runs at a time."""
    # Interpreters before 3.13 do not have this function, and always have the lock.
    is_gil_enabled: Any = getattr(sys, "_is_gil_enabled", None)
    return True if is_gil_enabled is None else bool(is_gil_enabled())
