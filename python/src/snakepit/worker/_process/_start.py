"""Runs this process as a worker, from its settings to its exit code."""

from __future__ import annotations

import atexit
import faulthandler
import os
import signal
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn

from snakepit import _threads
from snakepit.errors import Invalid, Refused, SnakepitError
from snakepit.worker._runtime import _failure, _life, _output, _settings, _stray_errors

# Processes that tools start inherit this variable, so that the node can find them.
WORKER_PID: Final = "SNAKEPIT_WORKER_PID"


def run(arguments: Sequence[str], *, forked: bool = False) -> NoReturn:
    """Run a worker, and end the process with it.

    `forked`: this process was forked twice from a zygote, and is only now becoming the node's child. Exit
    codes: 0 drained, 1 the stream or the runtime broke or the node refused, 2 the settings or the adapter are
    wrong, 3 the node has ended.
    """
    # The inherited handler may differ from that of a script.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        settings = _settings.from_environment(os.environ, arguments)
        if forked and settings.node_pid is None:
            raise Invalid("SNAKEPIT_NODE_PID is not set; a forked worker cannot find its node without it")
    except SnakepitError as error:
        _failure.report(error)
        _life.exit_now(_life.EXIT_WRONG)
    try:
        _life.bind_to_node(settings.node_pid, wait_s=_life.ADOPTION_TIMEOUT_S if forked else 0.0)
    except SnakepitError as error:
        _failure.report(error)
        _life.exit_now(_life.EXIT_ORPHAN)
    set_up(settings.log_level, slots=settings.slots)

    from snakepit.worker import _worker

    run_to_exit(lambda: _worker.run(settings))


def set_up(log_level: str, *, slots: int) -> None:
    """Take over the output and the error handling of this process, before it imports the adapter."""
    _output.set_up(log_level)
    _stray_errors.install()
    _threads.on_failure(_exit_broken)
    # The node reads the stack of a crash from the output. Those of many other threads would displace it.
    faulthandler.enable(2, all_threads=slots == 1)
    if sys.breakpointhook is sys.__breakpointhook__:
        sys.breakpointhook = _breakpoint
    _settings.remove_worker_variables(os.environ)
    os.environ[WORKER_PID] = str(os.getpid())
    # The arguments belong to the worker. An adapter that parses the command line must find it empty.
    del sys.argv[1:]


def run_to_exit(serve: Callable[[], int]) -> NoReturn:
    """End the process with the exit code that `serve` returns, or with a report of its exception."""
    from snakepit.worker._calls import _failure_log

    try:
        code = serve()
    except BaseException as error:
        _failure.report(error)
        code = _life.EXIT_WRONG
    _failure_log.LIMIT.flush()
    # As at the end of a script, but without waiting for threads that tools left running.
    atexit._run_exitfuncs()
    _life.exit_now(code)


def _exit_broken(error: BaseException) -> NoReturn:
    """End the worker after an internal error, so that its node fails its calls and replaces it."""
    try:
        # An interrupt can also arrive after a call's result is sent, and before the main thread waits again.
        if isinstance(error, KeyboardInterrupt) and threading.current_thread() is threading.main_thread():
            _life.exit_interrupted()
        summary = f"internal error on thread {threading.current_thread().name}"
        _stray_errors.log(summary, error)
        _failure.report(SnakepitError(f"{summary}: {type(error).__name__}"))
    finally:
        os._exit(_life.EXIT_BROKEN)


def _breakpoint(*arguments: Any, **named: Any) -> Any:
    """Refuse to start pdb, which would read an empty input. A debugger that the user has chosen works."""
    if os.environ.get("PYTHONBREAKPOINT"):
        return sys.__breakpointhook__(*arguments, **named)
    raise Refused(
        "breakpoint() does not work in a worker, which has no terminal",
        hint="run the tool in your process with snakepit.testing, or set PYTHONBREAKPOINT in the pool's env",
    )
