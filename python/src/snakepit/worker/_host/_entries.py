"""Finds the tools of an adapter, and how to call each of them."""

from __future__ import annotations

import inspect
import logging
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from types import MethodType, ModuleType
from typing import Any, Final, NamedTuple

from snakepit._client._transaction import TRANSACTIONS
from snakepit._proto.snakepit_bridge_pb2 import ToolSpec
from snakepit._proto.worker_v1_pb2 import Call
from snakepit._tools import _typed_arguments
from snakepit._tools._arguments import Arguments
from snakepit._tools._callables import is_async, is_stream, places_of
from snakepit._tools._conversion import Reader
from snakepit._tools._direct_calls import unguarded
from snakepit._tools._durable import DurableMetadata, StreamMetadata
from snakepit._tools._results import Results
from snakepit._tools._returns import misfit_of
from snakepit._tools._tool import (
    ToolMetadata,
    accepts_no_session,
    is_atomic,
    metadata_of,
    session_parameter,
    session_type,
)
from snakepit._tools._tool_spec import tool_spec, type_name
from snakepit._tools._typed_arguments import Parameters
from snakepit._tools._types import Signature
from snakepit._tools._workflow import MARK
from snakepit._values import _detail_texts, _unserializable
from snakepit.errors import Invalid

logger: Final = logging.getLogger("snakepit.worker")

# The tool of an adapter that dispatches calls itself. The metadata of its spec states that it accepts any
# name.
EXECUTE_TOOL: Final = "execute_tool"


@dataclass(frozen=True, slots=True)
class Entry:
    """A tool: its function, which is unbound if the adapter is a class, and how to call it."""

    function: Callable[..., Any]
    # The name of the function in its class, which is used to bind it to an instance.
    attribute: str
    is_async: bool
    thread_sensitive: bool
    supports_streaming: bool
    session_parameter: str | None
    session_type: type | None
    # Parameters that are annotated as lists. Arrays are converted to lists for them.
    list_arguments: frozenset[str]
    # Functions that convert arguments to their annotated types, by parameter name.
    readers: Mapping[str, Reader]
    # Parameters that a decorator accepts by place only, with their defaults.
    places: Mapping[str, Any]
    # Receives tool_name, arguments and context instead of the arguments themselves.
    dispatches: bool = False
    # Gets None as its session if the caller gives none.
    accepts_no_session: bool = False
    # Runs only in jobs. Nodes of 0.10.0 also stream it directly, unless it is limited.
    is_durable: bool = False
    is_limited: bool = False
    is_serial: bool = False
    has_rate: bool = False
    # A workflow always runs on a thread, so it counts as sync even if its function is async.
    is_workflow: bool = False
    # Its calls can't get anywhere while the event loop is blocked. Async workflows run their steps there.
    needs_loop: bool = False
    is_idempotent: bool = False
    retry_delay_ms: int | None = None
    idle_timeout_s: float | None = None
    # Has the readers for typed calls.
    parameters: Parameters | None = None
    signature: Signature | None = None
    results: Results | None = None
    arguments: Arguments | None = None

    @property
    def is_atomic(self) -> bool:
        """Whether the tool gets a transaction, whose changes are sent with the result."""
        return self.session_type in TRANSACTIONS

    def readers_for(self, call: Call, arguments: Mapping[str, Any]) -> Mapping[str, Reader]:
        """Validate a call's decoded arguments, and return the readers that they need. Raises Invalid."""
        if self.arguments is None or self.arguments.are_plain(arguments):
            return {}
        if has_earlier_arguments(call):
            readers: Mapping[str, Reader] = self.arguments.earlier_readers
        else:
            self.arguments.check(arguments)
            readers = self.arguments.readers_of(arguments)
        if _typed_arguments.KEY in call.metadata and self.parameters is not None:
            notes = call.metadata[_typed_arguments.KEY]
            unsets = _detail_texts.ARGUMENTS_KEY not in call.metadata or has_earlier_arguments(call)
            return {**readers, **self.parameters.readers(notes, readers, unsets=unsets)}
        return readers


def has_earlier_arguments(call: Call) -> bool:
    """Whether a call is a job or cron job that was stored before state machine version 18."""
    return call.HasField("job") and (not call.job.safe_defaults or call.job.earlier_arguments)


class _Marked(NamedTuple):
    """A function that is a tool, and the name of its attribute in the adapter."""

    attribute: str
    function: Callable[..., Any]
    metadata: ToolMetadata


def name_of_source(source: type | ModuleType) -> str:
    """The import path of an adapter."""
    return f"{source.__module__}.{source.__qualname__}" if isinstance(source, type) else source.__name__


def find_tools(
    source: type | ModuleType, *, typed_results: bool = False
) -> tuple[dict[str, Entry], list[ToolSpec]]:
    """The tools of a class or module, by name, and their descriptions for the node.

    Raises Invalid if two tools have the same name, or if the parameters of a tool are not known.
    """
    entries: dict[str, Entry] = {}
    specs: list[ToolSpec] = []
    for name, marked in _marked_functions(source).items():
        signature = Signature(unguarded(marked.function))
        results = Results(name, signature, typed=typed_results)
        entries[name] = _entry(marked, signature, results)
        specs.append(tool_spec(signature, replace(marked.metadata, name=name), results))
    dispatcher = getattr(source, EXECUTE_TOOL, None)
    if isinstance(source, type) and callable(dispatcher) and metadata_of(dispatcher) is None:
        entries[EXECUTE_TOOL] = _dispatcher(dispatcher)
        specs.append(
            ToolSpec(
                name=EXECUTE_TOOL,
                description="Accepts any tool name.",
                metadata={"dispatch": "any"},
                supports_streaming=True,
            )
        )
    return entries, specs


def has_tools(source: type) -> bool:
    """Whether a class has methods that are tools."""
    return any(metadata_of(function) is not None for _, function in _members(source))


def _marked_functions(source: type | ModuleType) -> dict[str, _Marked]:
    """The functions that are tools, by name of the tool."""
    candidates: dict[str, list[_Marked]] = {}
    for attribute, function in _members(source):
        metadata = metadata_of(function)
        if metadata is None:
            continue
        # Objects such as `functools.partial` have no name of their own.
        marked = _Marked(attribute, function, metadata)
        candidates.setdefault(metadata.name or attribute, []).append(marked)
    return {name: _select(source, name, functions) for name, functions in candidates.items()}


def _select(source: type | ModuleType, name: str, functions: list[_Marked]) -> _Marked:
    """The function for a name. Raises Invalid if there are different ones."""
    best = next((marked for marked in functions if marked.attribute == name), functions[0])
    others = [marked for marked in functions if not _is_same(marked.function, best.function)]
    # `functools.wraps` copies the mark, so decorated copies of a tool look like tools.
    are_copies = all(marked.metadata is best.metadata for marked in others)
    if not others or (are_copies and best.attribute == name and not isinstance(best.function, MethodType)):
        return best
    attributes = [marked.attribute for marked in (best, *others)]
    raise Invalid(
        f"{name_of_source(source)} has several tools named {name}: {', '.join(attributes)}",
        hint=f'give the others their own names, for example with @tool(name="{attributes[-1]}")',
    )


def _members(source: type | ModuleType) -> Iterator[tuple[str, Any]]:
    """The callable attributes of a class or module, by name."""
    if isinstance(source, ModuleType):
        yield from inspect.getmembers(source, callable)
        return
    for name in dir(source):
        try:
            value = getattr(source, name)
        except Exception:  # noqa: S112
            # Some properties can be read only from an instance, so they are not tools.
            continue
        if callable(value):
            yield name, value


def _is_same(function: Any, other: Any) -> bool:
    """Whether two attributes have the same function. A method is a new object at each access."""
    return function is other or (isinstance(function, MethodType) and function == other)


def _check_transaction(marked: _Marked, signature: Signature) -> None:
    """Raise Invalid if a tool cannot get the transaction that it has as a parameter."""
    function, name = marked.function, marked.attribute
    own = session_parameter(function)
    for parameter, field in signature.fields.items():
        if parameter != own and field.type.plain.hint in TRANSACTIONS:
            raise Invalid(
                f"the tool {name} has a transaction as its parameter {parameter}, which no caller can pass",
                hint="name the parameter `session`",
            )
    if MARK in marked.metadata.metadata and is_atomic(function):
        hint = "take a Session, and use session.transact"
        raise Invalid(f"the workflow {name} cannot take a transaction; {hint}", hint=hint)
    is_serial = isinstance(marked.metadata, DurableMetadata) and marked.metadata.serial
    if is_atomic(function) and not is_serial and (marked.metadata.supports_streaming or is_stream(function)):
        raise Invalid(
            f"the tool {name} cannot have a transaction, because it is a stream: its values are sent before "
            "its changes commit",
            hint=f"use @durable(serial=True), write `{own}: Session`, or return a list",
        )


def _warn_of_result(marked: _Marked, signature: Signature, results: Results) -> None:
    """Warn if a tool's annotation says that its result cannot be sent. The annotation may be wrong."""
    misfit = misfit_of(signature, typed=results.typed)
    if misfit is not None and _unserializable.DETAIL not in os.environ:
        problem = misfit.as_invalid("its result")
        logger.warning("the tool %s may fail: by its annotation, %s", marked.attribute, problem)


def _entry(marked: _Marked, signature: Signature, results: Results) -> Entry:
    _check_transaction(marked, signature)
    _warn_of_result(marked, signature, results)
    function, metadata = marked.function, marked.metadata
    is_workflow = MARK in metadata.metadata
    arguments = Arguments(signature, typed=results.typed)
    return Entry(
        function=function,
        attribute=marked.attribute,
        is_async=is_async(function) and not is_workflow,
        is_workflow=is_workflow,
        needs_loop=is_async(function),
        is_idempotent=metadata.idempotent or is_atomic(function),
        retry_delay_ms=metadata.retry_delay_ms if isinstance(metadata, DurableMetadata) else None,
        thread_sensitive=metadata.thread_sensitive,
        supports_streaming=metadata.supports_streaming,
        session_parameter=session_parameter(function),
        session_type=session_type(function),
        list_arguments=frozenset(
            name for name, field in signature.fields.items() if type_name(field.type) == "list"
        ),
        readers=arguments.readers,
        places=places_of(function),
        accepts_no_session=accepts_no_session(function),
        is_durable=isinstance(metadata, DurableMetadata),
        is_limited=isinstance(metadata, DurableMetadata) and metadata.is_limited,
        is_serial=isinstance(metadata, DurableMetadata) and metadata.serial,
        has_rate=isinstance(metadata, DurableMetadata) and metadata.rate[0] > 0,
        idle_timeout_s=metadata.idle_timeout_ms / 1000 if isinstance(metadata, StreamMetadata) else None,
        parameters=Parameters(signature, typed=results.typed),
        signature=signature,
        results=results,
        arguments=arguments,
    )


def _dispatcher(function: Callable[..., Any]) -> Entry:
    return Entry(
        function=function,
        attribute=EXECUTE_TOOL,
        is_async=is_async(function),
        needs_loop=is_async(function),
        thread_sensitive=False,
        supports_streaming=True,
        session_parameter=None,
        session_type=None,
        list_arguments=frozenset(),
        readers={},
        places={},
        dispatches=True,
    )
