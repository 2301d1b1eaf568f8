"""Runs a function with a cluster that exists only as long as the function runs."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from types import FrameType, ModuleType
from typing import Any, Final, Literal

from snakepit._local._cluster import SHUTDOWN_TIMEOUT_S, LocalCluster
from snakepit.errors import Invalid

ExitMode = Literal["auto", "none", "exit"]
_EXIT_RAISED: Final = 1
_BY_SIGNAL: Final = 128


def run_as_script(
    main: Callable[[Any], Any],
    *,
    adapter: str | ModuleType | type = "",
    exit_mode: ExitMode = "auto",
    shutdown_timeout_s: float = SHUTDOWN_TIMEOUT_S,
    **options: Any,
) -> Any:
    """Start a single-node cluster, run `main(client)`, and stop the cluster, even if `main` raises.

    An async `main` receives an `AsyncClient`. Other options are passed to `LocalCluster`. `exit_mode` is one
    of:

    - `auto`: return the result of `main`, or propagate its exception. On the main thread, SIGTERM raises
      SystemExit(143), so that the cluster shuts down cleanly.
    - `none`: the same, but without installing signal handlers. After a signal, the cluster stops when the
      process exits.
    - `exit`: exit the process. The status is 0 on success, the code of a SystemExit, 1 after any other
      exception, or 128 plus the signal number.
    """
    if exit_mode not in ("auto", "none", "exit"):
        raise Invalid(f"exit_mode is {exit_mode!r}; it must be 'auto', 'none' or 'exit'")
    cluster = LocalCluster(adapter=adapter, shutdown_timeout_s=shutdown_timeout_s, **options)
    if exit_mode != "exit":
        with _sigterm_as_exit(exit_mode != "none"):
            return _run(cluster, main)
    try:
        with _sigterm_as_exit(True):
            _run(cluster, main)
    except SystemExit:
        raise
    except KeyboardInterrupt:
        sys.exit(_BY_SIGNAL + signal.SIGINT)
    except BaseException as error:
        traceback.print_exception(error)
        sys.exit(_EXIT_RAISED)
    sys.exit(0)


def _run(cluster: LocalCluster, main: Callable[[Any], Any]) -> Any:
    with cluster:
        if inspect.iscoroutinefunction(main):
            return asyncio.run(_run_async(cluster, main))
        with cluster.connect() as client:
            return main(client)


async def _run_async(cluster: LocalCluster, main: Callable[[Any], Any]) -> Any:
    async with cluster.connect_async() as client:
        return await main(client)


@contextlib.contextmanager
def _sigterm_as_exit(enabled: bool) -> Iterator[None]:
    """Convert SIGTERM to SystemExit within the block, in the main thread."""
    if not enabled or threading.current_thread() is not threading.main_thread():
        yield
        return

    def leave(number: int, _frame: FrameType | None) -> None:
        sys.exit(_BY_SIGNAL + number)

    previous_handler = signal.signal(signal.SIGTERM, leave)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL if previous_handler is None else previous_handler)
