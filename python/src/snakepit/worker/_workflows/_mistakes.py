"""Finds calls in a workflow's function that a replay would repeat, or that would give it another value.

This uses the thread's profiling hook, which slows the function down, so production workers don't watch.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import os
import random
import re
import sys
import warnings
from collections.abc import Callable, Iterator
from datetime import date
from types import FrameType
from typing import Any, Final, Literal, NamedTuple, ParamSpec, TypeVar

from snakepit._own_code import is_own
from snakepit._running import warn_once, workflow_body
from snakepit._tools._tool import tool_codes

P = ParamSpec("P")
T = TypeVar("T")
Kind = Literal["clock", "random", "tool", "deadline", "database", "traceback"]

_PROBLEMS: Final[dict[Kind, str]] = {
    "clock": "reads the real clock with {}(), so a replay gets another time; hint: use snakepit.now()",
    "random": "calls {}(), so a replay gets another value; hint: create random values and ids in a step",
    "deadline": "uses tenacity's {}, whose clock starts again in every replay; hint: use asyncio.timeout",
    "tool": "calls the tool {} as a function, so every replay runs it; hint: use @step or session.submit",
    "database": "uses a database with {}(), which every replay repeats; hint: move that into a step",
    "traceback": "calls {}(), whose line numbers change with each deploy or upgrade; "
    "hint: pass str(error) to steps, or use @step(ignore=…)",
}
# The packages and names of the functions to look for.
_SUSPECTS: Final[list[tuple[Kind, str, str]]] = [
    ("clock", "time", "time time_ns monotonic monotonic_ns perf_counter perf_counter_ns"),
    ("clock", "datetime django arrow pendulum", "now utcnow today"),
    ("random", "uuid posix", "uuid1 uuid4 uuid6 uuid7 urandom"),
    ("random", "secrets", "token_bytes token_hex token_urlsafe randbelow"),
    ("random", "random", " ".join(random.__all__)),
    ("traceback", "traceback", "format_exc format_exception"),
]
_FUNCTIONS: Final = {
    name: (kind, packages.split()) for kind, packages, names in _SUSPECTS for name in names.split()
}
_DEADLINES: Final = {f"{name}.__call__": name for name in ("stop_after_delay", "stop_before_delay")}
# These drivers do their I/O in C, where audit hooks don't see it.
_DRIVERS: Final = frozenset(("sqlite3", "psycopg", "psycopg2", "MySQLdb"))
_QUERIES: Final = frozenset(("execute", "executemany", "executescript", "callproc", "commit"))
# Most calls go to these packages, which have nothing to look for.
_RUNTIME: Final = ("snakepit.worker.", "snakepit._client.", "snakepit._values.")
_EXEMPTION: Final = ("default", re.compile("the workflow "), RuntimeWarning, None, 0)
# Python forgets these warnings whenever its filters change, as they do for each test.
_shown: Final[dict[Any, Any]] = {}


class Mistake(NamedTuple):
    """The message names the line, and quotes no values."""

    kind: Kind
    message: str
    file: str = ""
    line: int = 0


@contextlib.contextmanager
def watch(report: Callable[[Mistake], None]) -> Iterator[None]:
    """Report each mistake before its call runs, which `report` can prevent by raising.

    Does nothing if the thread has a profiler, or is watched already.
    """
    if sys.getprofile() is not None:
        yield
        return
    sys.setprofile(functools.partial(_on_event, report))
    try:
        yield
    finally:
        sys.setprofile(None)


def warn(*, is_test: bool) -> contextlib.AbstractContextManager[None]:
    """Warn about mistakes in a unit test, and under `snakepit dev`."""
    if not is_test and not os.environ.get("_SNAKEPIT_DEV"):
        return contextlib.nullcontext()
    show = _warn_in_test if is_test else lambda mistake: warn_once(mistake.message)
    # In the job's context, the warning would be part of its output.
    return watch(functools.cache(lambda mistake: contextvars.Context().run(show, mistake)))


def is_watching() -> bool:
    """Whether `watch` is active on this thread."""
    return getattr(sys.getprofile(), "func", None) is _on_event


def unwatched(function: Callable[P, T]) -> Callable[P, T]:
    """Run code that isn't part of the workflow's function at full speed."""

    @functools.wraps(function)
    def call(*positional: P.args, **named: P.kwargs) -> T:
        if not is_watching():
            return function(*positional, **named)
        hook = sys.getprofile()
        sys.setprofile(None)
        try:
            return function(*positional, **named)
        finally:
            sys.setprofile(hook)

    return call


def exempt_from_errors() -> None:
    """Override `-W error`, but no filter above it, because `pytest.warns` emits unexpected warnings again."""
    filters: Any = warnings.filters
    actions = [action for action, *_ in filters]
    if "error" in actions and _EXEMPTION not in filters:
        filters.insert(actions.index("error"), _EXEMPTION)


def _warn_in_test(mistake: Mistake) -> None:
    try:
        warnings.warn_explicit(mistake.message, RuntimeWarning, mistake.file, mistake.line, registry=_shown)
    except RuntimeWarning as warning:
        # The workflow may well be correct, so `-W error` must not fail its test.
        warnings.showwarning(warning, RuntimeWarning, mistake.file, mistake.line)


def _on_event(report: Callable[[Mistake], None], frame: FrameType, event: str, builtin: Any) -> None:
    if event == "call":
        mistake = None if _module(frame).startswith(_RUNTIME) else _check_frame(frame)
    elif event == "c_call" and builtin.__name__ in _FUNCTIONS:
        mistake = _check(builtin.__name__, builtin.__module__, getattr(builtin, "__self__", None), frame)
    elif event == "c_call" and builtin.__name__ in _QUERIES:
        mistake = _check_query(builtin.__name__, getattr(builtin, "__self__", None), frame)
    else:
        return
    if mistake is not None and workflow_body.get() is not None:
        try:
            report(mistake)
        except BaseException:
            _resume_at_next_call()
            raise


def _check_frame(frame: FrameType) -> Mistake | None:
    # Each read of this attribute runs the audit hooks.
    code = frame.f_code
    if id(code) in tool_codes:
        caller = _own_caller(frame)
        line = code.co_firstlineno if caller is None else caller.f_lineno
        return _describe("tool", code.co_name, (caller or frame).f_code.co_filename, line)
    if code.co_qualname in _DEADLINES:
        caller = _own_caller(frame) or frame
        return _describe("deadline", _DEADLINES[code.co_qualname], caller.f_code.co_filename, caller.f_lineno)
    if code.co_name in _QUERIES:
        return _check_query(code.co_name, frame.f_locals.get("self"), frame)
    if code.co_name in _FUNCTIONS:
        owner = frame.f_locals.get("self") if _module(frame) == "random" else None
        return _check(code.co_name, _module(frame), owner, frame.f_back)
    return None


def _check(name: str, module: str | None, owner: object, caller: FrameType | None) -> Mistake | None:
    if isinstance(owner, type) and issubclass(owner, date):
        module = "datetime"
    elif isinstance(owner, random.Random):
        # A generator of the workflow's own can have a fixed seed.
        is_shared = owner is vars(random)["_inst"] or isinstance(owner, random.SystemRandom)
        module = "random" if is_shared else None
    kind, packages = _FUNCTIONS[name]
    if (module or "").partition(".")[0] not in packages:
        return None
    # The constructors of data classes and models call a `default_factory` on behalf of their callers.
    if caller is not None and caller.f_code.co_name == "__init__":
        is_generated = caller.f_code.co_filename == "<string>" or _module(caller) == "pydantic.main"
        caller = caller.f_back if is_generated else caller
    if caller is None or not is_own(_module(caller)):
        return None
    return _describe(kind, name, caller.f_code.co_filename, caller.f_lineno)


def _check_query(name: str, owner: object, frame: FrameType) -> Mistake | None:
    if _DRIVERS.isdisjoint(base.__module__.partition(".")[0] for base in type(owner).__mro__):
        return None
    caller = frame if is_own(_module(frame)) else _own_caller(frame) or frame
    return _describe("database", name, caller.f_code.co_filename, caller.f_lineno)


def _own_caller(frame: FrameType) -> FrameType | None:
    """The program's line that has called a function, maybe through decorators. A task has none."""
    caller = frame.f_back
    if caller is None or _module(caller).startswith("snakepit.worker."):
        return None
    return caller if is_own(_module(caller)) else _own_caller(caller)


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _describe(kind: Kind, name: str, file: str, line: int) -> Mistake:
    message = f"the workflow at {os.path.basename(file)}:{line} {_PROBLEMS[kind].format(name)}"
    return Mistake(kind, message, file, line)


def _resume_at_next_call() -> None:
    """Python removes a hook that raises, but the workflow's `finally` blocks can call further tools."""
    hook: Any = sys.getprofile()
    tracer = sys.gettrace()

    def resume(frame: FrameType, event: str, argument: object) -> None:
        sys.settrace(tracer)
        sys.setprofile(hook)
        if sys.version_info >= (3, 12):
            # The hook would get only later events.
            hook(frame, event, argument)

    sys.settrace(resume)
