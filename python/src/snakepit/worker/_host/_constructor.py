"""Checks how workers create the instances of an adapter class."""

from __future__ import annotations

import inspect
import time
from typing import Any, Final

from snakepit._tools._annotations import signature_of
from snakepit.errors import Invalid
from snakepit.worker._host._entries import name_of_source
from snakepit.worker._runtime._output import logger

_SLOW_NS: Final = 100_000_000


def refuse_arguments(source: type) -> None:
    """Raise Invalid if the class is abstract, or if its constructor certainly needs arguments.

    Decorators and metaclasses can supply arguments, so only a plain constructor is certain.
    """
    if inspect.isabstract(source):
        missing = ", ".join(sorted(getattr(source, "__abstractmethods__", ())))
        raise Invalid(f"{name_of_source(source)} is abstract", hint=f"define {missing}, or use a subclass")
    kind: Any = source
    constructor = kind.__init__
    creators = type(kind).__call__, kind.__new__
    is_plain = creators == (type.__call__, object.__new__) and inspect.isfunction(constructor)
    if not is_plain or hasattr(constructor, "__wrapped__"):
        return
    parameters = list(signature_of(constructor).parameters.values())[1:]
    variable = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    required = [p.name for p in parameters if p.default is p.empty and p.kind not in variable]
    if required:
        raise Invalid(
            f"the constructor of {name_of_source(source)} requires {', '.join(required)}, but workers create "
            "instances without arguments",
            hint="give the parameters default values, or read the values in `initialize`",
        )


class Creations:
    """Logs a hint, once, if a call spends most of its time on the creation of its instance."""

    def __init__(self, adapter: str) -> None:
        self._adapter = adapter
        self._is_logged = False

    def check(self, start_ns: int, ready_ns: int) -> None:
        """Check a call that is over. Its instance was created and initialised between the two times."""
        created_ns, total_ns = ready_ns - start_ns, time.perf_counter_ns() - start_ns
        if self._is_logged or created_ns < max(_SLOW_NS, total_ns // 2):
            return
        self._is_logged = True
        logger.warning(
            "creating %s took %.1f s of the %.1f s of a call, and each call creates it again; hint: set "
            'instance = "worker" in the class to create it once',
            self._adapter,
            created_ns / 1e9,
            total_ns / 1e9,
        )
