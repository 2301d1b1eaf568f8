"""What a client needs to call a tool that it gets as a function: name, arguments and type of the result."""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import Callable, Set
from dataclasses import dataclass
from types import FunctionType, MethodType
from typing import Any, Final, Generic, TypeVar

from snakepit._running import has_safe_defaults
from snakepit._tools import _ambiguity, _completion, _descriptions, _origins, _results, _typed_arguments
from snakepit._tools._callables import BOUND, is_decorated, is_stream, name_of
from snakepit._tools._conversion import Reader
from snakepit._tools._direct_calls import unguarded
from snakepit._tools._durable import DurableMetadata
from snakepit._tools._readers import strict_reader
from snakepit._tools._sameness import is_sent_as
from snakepit._tools._tool import metadata_of, session_parameter
from snakepit._tools._types import Signature, Type
from snakepit._values import _tool_values
from snakepit._values._detail_texts import Detailed
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid, WrongResult

Options = TypeVar("Options")

_BY_NAME: Final = "or call the tool by its name"


@dataclass(frozen=True, slots=True)
class Bound:
    """A tool with options. Type checkers take it for the tool, so it can be called like the tool."""

    function: Callable[..., Any]
    options: object

    def __call__(self, /, *positional: Any, **named: Any) -> Any:
        """Run the function in this process."""
        return self.function(*positional, **named)


class NotedArguments(dict[str, Any]):
    """Arguments, the metadata that the worker needs to convert them, and those that are already encoded."""

    metadata: dict[str, str]
    encoded: dict[str, _typed_arguments.Encoded]
    # The annotations of the parameters that have other types than those of JSON.
    types: dict[str, Type]


@dataclass(frozen=True, slots=True)
class TypedCall(Generic[Options]):
    """The parts of a call by name, and the reader of its result."""

    name: str
    arguments: dict[str, Any]
    options: Options
    reader: Reader
    named_options: dict[str, Any]

    @property
    def convert(self) -> Reader:
        """Converts a result, or raises WrongResult. It does not keep the arguments, which can be large."""
        return functools.partial(_convert, self.name, self.reader)


@dataclass(frozen=True, slots=True)
class _Shape:
    """The parameters of a tool without its session. `places` can be given by position."""

    places: tuple[str, ...]
    names: frozenset[str]
    takes_others: bool
    parameters: _typed_arguments.Parameters
    reader: Reader
    origin: str


def prepare(
    function: Callable[..., Any],
    positional: tuple[Any, ...],
    named: dict[str, Any],
    options: Options,
    default: Options,
    *,
    stream: bool = False,
    option_names: Set[str] = frozenset(),
) -> TypedCall[Options]:
    """Prepare a call. `options` is `default` if the caller gave none. Raises Invalid.

    Keywords in `option_names` are options, unless the tool declares them. If it takes any keyword, they are
    arguments beside `options`, and ambiguous without.
    """
    kind = type(default)
    if not isinstance(options, kind):
        named, options = {**named, "options": options}, default
    while isinstance(function, Bound):
        if not isinstance(function.options, kind):
            given = type(function.options).__name__
            raise Invalid(f"the tool is bound to {given}", hint=f"use {kind.__name__}(...).bind here")
        if options is not default:
            raise Invalid(
                "options were passed twice for the tool", hint=f"combine them in one {kind.__name__}"
            )
        options, function = function.options, function.function
    name = _name(function)
    # The cache must not keep objects alive, and some cannot be hashed.
    plain = unguarded(function.__func__ if isinstance(function, MethodType) else function)
    try:
        shape = _cached_shape(plain, stream) if type(plain) is FunctionType else _shape(plain, stream)
    except MisfitError as error:
        reason = error.as_invalid("its result")
        raise Invalid(
            f"{name} was not called: {reason}", hint=f"change its return type, {_BY_NAME}"
        ) from None
    named = dict(named)
    keys = (named.keys() & option_names) - shape.names
    if keys and shape.takes_others:
        if options is default and has_safe_defaults():
            hint = f"pass options={kind.__name__}(...) or use its bind; every keyword is then an argument"
            problem = f"{name} takes any keyword, so {min(keys)} could be an option or an argument"
            raise Invalid(f"{problem}; {hint}", hint=hint)
        keys = set()
    named_options = {key: named.pop(key) for key in keys}
    arguments = _with_notes(
        name, shape, _arguments(name, shape, positional, named, kind, option_names=option_names)
    )
    # A request id finds its job by a digest of all metadata, which must survive an upgrade or a move.
    if shape.origin and not getattr(options, "request_id", ""):
        arguments.metadata[_origins.KEY] = shape.origin
    return TypedCall(name, arguments, options, shape.reader, named_options)


def convert_returned(function: Callable[..., Any], value: Any, *, of_job: bool = False) -> Any:
    """Convert what the generator of a stream has returned, or raise WrongResult."""
    while isinstance(function, Bound):
        function = function.function
    # Only in the stream of a limited tool can an item become the result.
    marked = metadata_of(function)
    if of_job and (not isinstance(marked, DurableMetadata) or marked.is_limited):
        return _convert(_name(function), functools.partial(_read_result_of_job, function), value)
    result = _results.awaited(Signature(function).result).plain
    if result.origin not in _results.STREAMS or len(result.args) < 3:
        return value.value if type(value) is Detailed else value
    return _convert(_name(function), functools.partial(_read_as, result.args[2]), value)


def _read_result_of_job(function: Callable[..., Any], value: Any) -> Any:
    return _result_reader(Signature(function), stream=False)(value)


def _read_as(parsed: Type, value: Any) -> Any:
    """An ambiguous type fails here too, and not before the call, because most callers want only the items."""
    return _reader(parsed)(value)


def positional_error(name: str) -> TypeError:
    """The error for arguments by position in a call by name."""
    return TypeError(f"the arguments of {name!r} must be keywords, because the tool is called by name")


def _name(function: Callable[..., Any]) -> str:
    marked = metadata_of(function)
    if marked is not None and marked.name:
        return marked.name
    # `serve` and `testing.connect` also take functions that are not marked.
    if not name_of(function).isidentifier():
        raise Invalid(f"{function!r} has no name", hint=f'mark it with tool(name="..."), {_BY_NAME}')
    return name_of(function)


def _arguments(
    name: str,
    shape: _Shape,
    positional: tuple[Any, ...],
    named: dict[str, Any],
    options: type,
    *,
    option_names: Set[str],
) -> dict[str, Any]:
    if len(positional) > len(shape.places):
        raise Invalid(f"{name} got {len(positional)} arguments by position, but takes {len(shape.places)}")
    placed = dict(zip(shape.places, positional, strict=False))
    if twice := placed.keys() & named.keys():
        raise Invalid(f"{name} got the argument {min(twice)} twice")
    if not shape.takes_others and (unknown := named.keys() - shape.names):
        hint = f"if it is an option, use {options.__name__}(...).bind"
        if option_names and min(unknown) not in getattr(options, "__dataclass_fields__", ()):
            hint = f"the options of a job are {', '.join(sorted(option_names))}"
        raise Invalid(f"{name} takes no argument {min(unknown)}; {hint}", hint=hint)
    if "session" in shape.names and "session" not in placed | named:
        # The client has taken `session=` for itself, so the tool would silently get its default.
        raise Invalid(f"{name} has an argument named session", hint="pass it by position, or use call_with")
    return placed | named


def _with_notes(tool: str, shape: _Shape, arguments: dict[str, Any]) -> NotedArguments:
    notes = {}
    encoded: dict[str, _typed_arguments.Encoded] = {}
    for name, value in arguments.items():
        try:
            if shape.parameters.may_need_note(name, value):
                encoded[name] = _tool_values.encode(value, name=f"argument {name}")
                if note := shape.parameters.note(name, value, encoded[name]):
                    notes[name] = note
        except MisfitError as error:
            reason = error.as_invalid(f"argument {name}")
            hint = f"change the argument or its annotation, {_BY_NAME}"
            raise Invalid(f"{tool} was not called: {reason}", hint=hint) from None
    noted = NotedArguments(arguments)
    noted.encoded, noted.types = encoded, shape.parameters.types
    noted.metadata = {}
    if notes:
        # Equal submits need the same text, in whatever order their arguments are given.
        noted.metadata[_typed_arguments.KEY] = json.dumps(notes, sort_keys=True, separators=(",", ":"))
    return noted


def _shape(function: Callable[..., Any], stream: bool) -> _Shape:
    signature, supplied = Signature(function), (*BOUND, session_parameter(function))
    parameters = [p for p in signature.parameters.values() if p.name not in supplied]
    return _Shape(
        places=tuple(p.name for p in parameters if p.kind is p.POSITIONAL_OR_KEYWORD),
        names=frozenset(p.name for p in parameters),
        takes_others=is_decorated(function) or any(p.kind is p.VAR_KEYWORD for p in parameters),
        parameters=_typed_arguments.Parameters(signature),
        reader=_result_reader(signature, stream),
        origin=_origins.origin_of(function) if type(function) is FunctionType else "",
    )


_cached_shape: Final = functools.lru_cache(maxsize=1024)(_shape)


def _result_reader(signature: Signature, stream: bool) -> Reader:
    """The reader of what the caller gets. Its type must agree with scripts/lib/signatures.py."""
    result = _results.awaited(signature.result)
    plain = result.plain
    if plain.origin in _results.ITERABLES and is_stream(signature.function):
        # For type checkers, this could also be a list, which is one value.
        raise MisfitError("is an Iterable, but a generator must have the type Iterator or AsyncIterator")
    if plain.origin not in _results.STREAMS:
        return _reader(result)
    if stream or len(plain.args) < 3 or plain.args[2].hint is type(None):
        return _reader(_results.item_of(plain))
    return _returned_reader(_results.item_of(plain), plain.args[2])


def _reader(parsed: Type) -> Reader:
    _ambiguity.refuse(parsed)
    return _descriptions.reader(parsed, strict_reader(parsed))


def _returned_reader(item: Type, returned: Type) -> Reader:
    """If a generator returns None, the result of its job is its last item, which stands for None here."""
    read_returned = _reader(returned)
    values = [choice for choice in returned.choices if choice.hint is not type(None)]
    if len(values) == len(returned.choices):
        return read_returned
    if any(_ambiguity.overlap(item, choice) for choice in values):
        raise MisfitError("can be None, and then the job has its last item, which looks like a result")
    read_item = strict_reader(item)

    def read(value: Any) -> Any:
        with contextlib.suppress(MisfitError):
            if is_sent_as(read_item(value), value):
                return None
        return read_returned(value)

    return read


def _convert(name: str, reader: Reader, value: Any) -> Any:
    value, details = value if type(value) is Detailed else (value, None)
    try:
        return _completion.complete_result(reader(value), details) if details else reader(value)
    except MisfitError as error:
        raise WrongResult(
            f"the tool {name} did run, but {error.as_invalid('its result')}", value=value
        ) from None
