"""Separates processes that a tool forks from their worker.

The child has a copy of the worker's memory, but none of its threads. It must not use the stream to the node.
It ends when the tool's function ends, like the child of a script that ends with the script.
"""

from __future__ import annotations

import atexit
import os
import sys
import traceback

from snakepit.worker._runtime import _output
from snakepit.worker._wire import _frames


class _Process:
    is_child = False


def watch() -> None:
    """Register the hook for forked children. Call it once, in the worker."""
    os.register_at_fork(after_in_child=_in_child)


def end_if_child(error: BaseException | None = None) -> None:
    """End a forked child after its tool, with the exit code and output that a script would have.

    Does nothing in the worker.
    """
    if not _Process.is_child:
        return
    code = 0 if error is None else 1
    try:
        if isinstance(error, SystemExit):
            if error.code is None or isinstance(error.code, int):
                code = error.code or 0
            else:
                sys.stderr.write(f"{error.code}\n")
        elif error is not None:
            traceback.print_exception(error)
        atexit._run_exitfuncs()
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
    finally:
        # Exit even if the child has closed its streams. It must not return to the worker's code.
        os._exit(code & 0xFF)


def _in_child() -> None:
    _Process.is_child = True
    _output.stop_in_child()
    _frames.close_in_child()
