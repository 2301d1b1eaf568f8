"""The `tool` decorator, and what the annotations of a tool say about it."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import re
import sys
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn, TypeVar, overload

from snakepit._keywords import checks_options, describe_unknown
from snakepit._stored_paths import keep_stored_path
from snakepit._tools._annotations import annotations_of
from snakepit._tools._callables import BOUND, annotated, doc_of, is_stream, name_of, parameters_of
from snakepit.errors import Invalid

F = TypeVar("F", bound=Callable[..., Any])

ATTRIBUTE: Final = "__snakepit_tool__"
# The attribute in which Snakepit's decorator stores its metadata.
_LEGACY_ATTRIBUTE: Final = "_tool_metadata"
# Names of the parameter that receives the caller's session.
SESSION_PARAMETERS: Final = ("session", "ctx")
_SESSION_NAMES: Final = ("Session", "AsyncSession", "Transaction", "AsyncTransaction")
# The code of all tools except workflows, by its id. A workflow must not call these as functions.
tool_codes: Final[dict[int, types.CodeType]] = {}
# The annotations that nodes send to MCP clients, and their types.
_ANNOTATIONS: Final = {
    "title": str,
    **dict.fromkeys(("readOnlyHint", "destructiveHint", "idempotentHint", "openWorldHint"), bool),
}
# Options that exist, but not on `tool`.
_ELSEWHERE: Final = {
    **{
        name: f"use @durable({name}=…) in place of @tool"
        for name in (
            "serial",
            "running_max",
            "rate",
            "retries",
            "retry_delay_s",
            "timeout_s",
            "idle_timeout_s",
        )
    },
    "max_retries": "use @durable(retries=…) in place of @tool",
    "timeout": "use @durable(timeout_s=…) in place of @tool, or pass timeout_s to the call",
    "atomic": "give the tool the parameter `session: Transaction`",
    "pool": "pass pool to call or submit",
    "journal": "journal is a setting of the pool",
}


@dataclass(frozen=True, slots=True)
class ToolMetadata:
    """The arguments of the decorator.

    `idempotent` calls may run again after their worker died. All sync tools that are `thread_sensitive` run
    on the same thread.
    """

    name: str = ""
    description: str = ""
    supports_streaming: bool = False
    required_variables: tuple[str, ...] = ()
    thread_sensitive: bool = False
    idempotent: bool = False
    metadata: Mapping[str, str] = field(default_factory=dict)


@overload
def tool(function: F, /) -> F: ...
@overload
def tool(
    description: str = "",
    *,
    name: str = "",
    supports_streaming: bool | None = None,
    required_variables: Sequence[str] = (),
    thread_sensitive: bool = False,
    idempotent: bool = False,
    version: object = None,
    annotations: object = None,
    metadata: Mapping[str, object] | None = None,
) -> Callable[[F], F]: ...


@checks_options(_ELSEWHERE)
def tool(
    description: Any = "",
    *,
    name: str = "",
    supports_streaming: bool | None = None,
    required_variables: Sequence[str] = (),
    thread_sensitive: bool = False,
    idempotent: bool = False,
    version: object = None,
    annotations: object = None,
    metadata: Mapping[str, object] | None = None,
) -> Any:
    """Mark a function, method or other callable as a tool. You can still call it directly.

    - `name`: defaults to the function's name or, if it has none, to the variable it is assigned to.
    - `description`: defaults to the docstring, where a section such as `Args:` describes the parameters.
    - `supports_streaming`: defaults to True for generators and functions that return iterators.
    - `idempotent`: allow a call to run again if its worker dies.
    - `version`: your own label for this code, which the log records as `tool_version`.
    - `annotations`: hints for MCP clients, such as ``{"readOnlyHint": True}``.
    - `metadata`: your own keys, which clients see as strings when they list the tools.

    Any other keyword raises TypeError. For `retries` and other options of jobs, use `durable`.

    Callers pass arguments by name, so a positional-only parameter raises Invalid.
    """
    is_bare = not isinstance(description, str) and description is not None

    def mark(function: F) -> F:
        marked = describe(
            function,
            "" if is_bare else description,
            name=name,
            supports_streaming=supports_streaming,
            required_variables=required_variables,
            thread_sensitive=thread_sensitive,
            idempotent=idempotent,
            metadata=merge_metadata(metadata, version=version, annotations=annotations),
        )
        earlier = metadata_of(getattr(function, "__func__", function))
        if earlier is not None and type(earlier) is not ToolMetadata:
            refuse_second_mark(marked.name)
        return attach(function, marked)

    return mark(description) if is_bare else mark


def merge_metadata(metadata: Mapping[str, object] | None, **options: object) -> dict[str, object]:
    """A decorator's `metadata`, with the options that are stored in it."""
    return {**(metadata or {}), **{name: value for name, value in options.items() if value is not None}}


def describe(
    function: Callable[..., Any],
    description: str,
    *,
    name: str,
    supports_streaming: bool | None,
    required_variables: Sequence[str],
    thread_sensitive: bool,
    idempotent: bool,
    metadata: Mapping[str, object],
) -> ToolMetadata:
    """The metadata for the arguments of a decorator. Raises Invalid if the function cannot be a tool."""
    _refuse_uncallable(function)
    # For Python, a class method is not callable outside of its class.
    callable_function = getattr(function, "__func__", function)
    _refuse_positional_only(callable_function)
    return ToolMetadata(
        name=name or name_of(function),
        description=description or doc_of(callable_function),
        supports_streaming=is_stream(callable_function) if supports_streaming is None else supports_streaming,
        required_variables=tuple(required_variables),
        thread_sensitive=thread_sensitive,
        idempotent=idempotent,
        metadata=_annotations(metadata.get("annotations"))
        | {key: str(value) for key, value in metadata.items()},
    )


def refuse_second_mark(name: str) -> NoReturn:
    """Refuse a function with both decorators, because the outer one would drop the options of the other."""
    raise Invalid(
        f"{name or 'the function'} is marked twice, once with @durable",
        hint="use @durable in place of @tool; it takes the same arguments",
    )


def _annotations(given: Any) -> dict[str, str]:
    """The metadata for the annotations of MCP, from a map or from the `ToolAnnotations` of its SDK."""
    if given is None:
        return {}
    if callable(getattr(given, "model_dump", None)):
        given = given.model_dump()
    if not isinstance(given, Mapping):
        raise Invalid(f"annotations is a {type(given).__name__}", hint='write {"readOnlyHint": True}')
    named = {
        re.sub(r"_(\w)", lambda match: match[1].upper(), str(name)): value
        for name, value in given.items()
        if value is not None
    }
    if problem := describe_unknown(named, _ANNOTATIONS):
        raise Invalid(f"MCP has no annotation {problem}")
    for name, value in named.items():
        if not isinstance(value, _ANNOTATIONS[name]):
            raise Invalid(f"the annotation {name} must be a {_ANNOTATIONS[name].__name__}")
    return {"mcp_annotations": json.dumps(named)}


def _refuse_uncallable(function: object) -> None:
    if callable(function) or isinstance(function, classmethod):
        return
    kind = type(function).__name__
    inner = getattr(function, "fget", None) or getattr(function, "func", None)
    raise Invalid(
        f"{name_of(function) or name_of(inner) or repr(function)} is a {kind}, which cannot be a tool",
        hint="define a method with def that uses it, and mark that method with @tool",
    )


def attach(function: F, marked: ToolMetadata) -> F:
    """Store the metadata on a function. Objects that take no attributes, such as methods, are wrapped."""
    # Access through the class returns the inner function of a static or class method.
    holder = function.__func__ if isinstance(function, (staticmethod, classmethod)) else function
    if "snakepit.workflow" not in marked.metadata:
        with contextlib.suppress(AttributeError, ValueError):
            code = inspect.unwrap(holder).__code__
            tool_codes[id(code)] = code
    try:
        setattr(holder, ATTRIBUTE, marked)
    except (AttributeError, TypeError):
        wrapper = wrapped(function)
        setattr(wrapper, ATTRIBUTE, marked)
        return typing.cast(F, wrapper)
    return function


def wrapped(function: Callable[..., Any]) -> Callable[..., Any]:
    """A new function that calls this one, and has its name, documentation and annotations."""

    @functools.wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        return function(*arguments, **named)

    # Since Python 3.14, `wraps` ignores changes to annotations. Those that can't be evaluated stay deferred.
    with contextlib.suppress(Exception):
        call.__annotations__ = function.__annotations__
    # `wraps` also copied the attribute that marks the function as a tool.
    vars(call).pop(ATTRIBUTE, None)
    return call


def _refuse_positional_only(function: Callable[..., Any]) -> None:
    parameters = parameters_of(function).values()
    names = [p.name for p in parameters if p.kind is p.POSITIONAL_ONLY and p.name not in BOUND]
    if names:
        raise Invalid(
            f"the tool {getattr(function, '__name__', function)} takes {', '.join(names)} by position only, "
            "but callers pass arguments by name; remove the / from its parameters"
        )


def metadata_of(function: object) -> ToolMetadata | None:
    """The metadata that `tool` or Snakepit's decorator stored on a function; None if it is not a tool."""
    try:
        own = getattr(function, ATTRIBUTE, None)
        if isinstance(own, ToolMetadata):
            return own
        legacy = getattr(function, _LEGACY_ATTRIBUTE, None)
        # Some objects that modules import, such as `sqlalchemy.func`, have every attribute.
        if not isinstance(getattr(legacy, "description", None), str):
            return None
    except Exception:
        # Others can be read only at certain times, such as `flask.request`.
        return None
    return ToolMetadata(
        name=getattr(function, "__name__", ""),
        description=getattr(legacy, "description", ""),
        supports_streaming=bool(getattr(legacy, "supports_streaming", False)),
        required_variables=tuple(getattr(legacy, "required_variables", ()) or ()),
    )


def session_parameter(function: Callable[..., Any]) -> str | None:
    """The name of the parameter that receives the session, if the function has one.

    The parameter is named `session` or `ctx` and annotated with a class of `_session_types`.
    """
    parameters, hints = parameters_of(function), hints_of(function)
    names = (name for name in SESSION_PARAMETERS if name in parameters)
    return next((name for name in names if not _members(hints.get(name)).isdisjoint(_session_types())), None)


def session_type(function: Callable[..., Any]) -> type | None:
    """The class of the object that the parameter for the session gets; None if there is no such parameter."""
    name = session_parameter(function)
    members = _members(hints_of(function)[name]) if name else ()
    return next((kind for kind in _session_types() if kind in members), None)


def accepts_no_session(function: Callable[..., Any]) -> bool:
    """Whether the parameter for the session allows None, by its annotation or its default."""
    name = session_parameter(function)
    if name is None:
        return False
    return parameters_of(function)[name].default is None or type(None) in _members(hints_of(function)[name])


def is_atomic(function: Callable[..., Any]) -> bool:
    """Whether the node writes the changes of the session together with the end of the call."""
    snakepit = sys.modules["snakepit"]
    return session_type(function) in (snakepit.Transaction, snakepit.AsyncTransaction)


def _members(hint: object) -> set[object]:
    """An annotation and, for a union, its members."""
    parts: tuple[Any, ...] = (hint, *typing.get_args(hint))
    return {part for part in parts if isinstance(part, typing.Hashable)}


def _session_types() -> tuple[type, ...]:
    """The classes of the parameter for the session. If a union has several, the first one counts."""
    # An import statement would be circular.
    snakepit = sys.modules["snakepit"]
    # Only code that uses `AsyncSession` has imported it. This takes time.
    module = sys.modules.get("snakepit._client._aio_session")
    for_asyncio = () if module is None else (module.AsyncSession,)
    return (snakepit.Session, *for_asyncio, snakepit.Transaction, snakepit.AsyncTransaction)


def hints_of(function: Callable[..., Any], *, extras: bool = False) -> dict[str, Any]:
    """The annotations of a function or class, resolved as far as possible. `extras` keeps `Annotated`."""
    described = annotated(function)
    try:
        return typing.get_type_hints(described, include_extras=extras)
    except (NameError, TypeError, AttributeError, SyntaxError):
        # Some names are imported for type checkers only. Those of sessions are known; other names stay text.
        hints = annotations_of(described)
        names = {**_session_names(hints), **getattr(sys.modules.get(described.__module__), "__dict__", {})}
        resolved: dict[str, Any] = {}
        for name, hint in hints.items():
            holder = types.SimpleNamespace(__annotations__={name: hint})
            try:
                resolved |= typing.get_type_hints(holder, names, include_extras=extras)
            except (NameError, TypeError, AttributeError, SyntaxError):
                resolved[name] = hint
        return resolved


def _session_names(hints: Mapping[str, object]) -> dict[str, object]:
    """Names with which annotations can refer to sessions."""
    # An import statement would be circular.
    snakepit = sys.modules["snakepit"]
    used = (name for name in _SESSION_NAMES if any(name in str(hint) for hint in hints.values()))
    return {"snakepit": snakepit, **{name: getattr(snakepit, name) for name in used}}


keep_stored_path(__name__)
