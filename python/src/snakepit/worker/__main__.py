"""``python -m snakepit.worker``: see the package."""

from __future__ import annotations

import os
import sys
from typing import Final, NoReturn

from snakepit import _hidden_modules

try:
    from snakepit.worker._runtime import _failure
except (ImportError, AttributeError) as error:
    # The report of errors itself needs some modules of Python.
    _hidden_modules.raise_explained(error)
    raise

# The same as `_life.EXIT_WRONG`. `_life` cannot be imported if ctypes is missing.
EXIT_WRONG: Final = 2


def main() -> NoReturn:
    """Run this process as a worker, or with ``--zygote`` as the process from which workers are forked.

    With ``--project``, it is a fleet's worker, which no node has started.
    """
    try:
        if _is_for_fleet(sys.argv[1:]):
            from snakepit._fleet import command

            command.run(sys.argv[1:])
        if "--zygote" in sys.argv[1:]:
            from snakepit.worker._process import _zygote

            _zygote.main(sys.argv[1:])
        if os.environ.get("SNAKEPIT_PROCESS") == "check":
            from snakepit.worker._check import _main

            _main.run(sys.argv[1:])
        from snakepit.worker._process import _start

        _start.run(sys.argv[1:])
    except Exception as error:
        # A package that the runtime needs is missing, or too old for the generated code.
        _failure.report(error)
        sys.exit(EXIT_WRONG)


def _is_for_fleet(arguments: list[str]) -> bool:
    # A pool's own `command` may have any arguments.
    names = {argument.partition("=")[0] for argument in arguments}
    is_from_node = "SNAKEPIT_WORKER_ID" in os.environ or "--zygote" in names
    return not is_from_node and not names.isdisjoint(("--project", "--health-port", "--help", "-h"))


if __name__ == "__main__":
    main()
