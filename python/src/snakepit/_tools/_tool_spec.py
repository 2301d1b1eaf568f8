"""The description of a tool for the node: its texts, its parameters and their JSON Schema."""

from __future__ import annotations

import dataclasses
import inspect
import json
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._tools import _docstrings, _field_aliases
from snakepit._tools._callables import BOUND, doc_of, is_decorated, is_stream, parameters_of
from snakepit._tools._durable import DurableMetadata
from snakepit._tools._results import Results
from snakepit._tools._schemas.builder import schema_of_arguments, schema_of_result
from snakepit._tools._tool import ToolMetadata, accepts_no_session, is_atomic, session_parameter
from snakepit._tools._types import NO_DEFAULT, Field, Signature, Type, is_context
from snakepit._values import _encoding
from snakepit.errors import Invalid

_NOT_ARGUMENTS: Final = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_TYPE_NAMES: Final[dict[object, str]] = {
    float: "float",
    int: "integer",
    str: "string",
    bool: "boolean",
    bytes: "bytes",
    type(None): "null",
    timedelta: "float",
    **dict.fromkeys((dict, Mapping), "map"),
    **dict.fromkeys((list, tuple, Sequence, set, frozenset, deque), "list"),
    **dict.fromkeys((date, datetime, time, Decimal, UUID, Path), "string"),
}


def tool_spec(signature: Signature, marked: ToolMetadata, results: Results) -> pb.ToolSpec:
    """The description of a tool for the node."""
    function = signature.function
    description, texts = _docstrings.parse(marked.description)
    texts = _docstrings.parse(doc_of(function)).parameters | texts
    session_name, named, others = session_parameter(function), [], None
    for name, parameter in signature.parameters.items():
        field = signature.fields[name]
        field = dataclasses.replace(field, description=field.description or texts.get(name, ""))
        if name in (session_name, *BOUND) or is_context(field.type):
            continue
        if parameter.kind not in _NOT_ARGUMENTS:
            named.append(field)
        elif parameter.kind is parameter.VAR_KEYWORD:
            others = field
    # Without typed results, a decorator can return anything.
    is_known = results.typed or not is_decorated(function)
    output = (
        schema_of_result(results.item if results.is_stream else results.result, typed=results.typed)
        if is_known
        else {}
    )
    return pb.ToolSpec(
        name=marked.name,
        description=description,
        parameters=[_parameter_spec(field) for field in named],
        metadata=_metadata(function, marked, has_parameter=session_name is not None)
        | _field_aliases.metadata(named),
        supports_streaming=marked.supports_streaming,
        required_variables=marked.required_variables,
        input_schema_json=_json(schema_of_arguments(named, others, typed=results.typed)),
        output_schema_json=_json(output) if output else "",
        session=_session_use(function, marked, session_name),
        atomic=is_atomic(function),
        durable=_durable(marked) if isinstance(marked, DurableMetadata) else None,
        exact_arguments=not is_decorated(function),
    )


def type_name(parsed: Type) -> str:
    """The name of a type in the description of a parameter; `any` if it allows several types."""
    if parsed.kind in ("annotated", "union"):
        members = [member for member in parsed.args if member.hint is not type(None)]
        return type_name(members[0]) if len(members) == 1 else "any"
    # The CLI passes `1` as text only to a parameter of type `string`.
    if parsed.plain.hint is str or (parsed.kind == "literal" and {*map(type, parsed.inner)} == {str}):
        return "string"
    if dataclasses.is_dataclass(parsed.origin) or hasattr(parsed.origin, "model_validate"):
        return "map"
    return _TYPE_NAMES.get(parsed.origin, "any") if isinstance(parsed.origin, type) else "any"


def _json(schema: dict[str, Any]) -> str:
    return json.dumps(schema, ensure_ascii=False, separators=(",", ":"))


def _durable(marked: DurableMetadata) -> pb.Durable:
    return pb.Durable(
        serial=marked.serial,
        running_max=marked.running_max,
        retries=marked.retries,
        retry_delay_ms=marked.retry_delay_ms,
        timeout_ms=marked.timeout_ms,
        rate_runs=marked.rate[0],
        rate_window_ms=marked.rate[1],
    )


def _metadata(function: Callable[..., Any], marked: ToolMetadata, *, has_parameter: bool) -> dict[str, str]:
    flags = {
        "thread_sensitive": marked.thread_sensitive,
        # An atomic tool runs again after a conflict anyway.
        "idempotent": marked.idempotent or is_atomic(function),
        "uses_session": has_parameter or _reads_own_session(function),
        "returns_stream": is_stream(function),
    }
    return {**marked.metadata, **{flag: "true" for flag, is_set in flags.items() if is_set}}


def _session_use(
    function: Callable[..., Any], marked: ToolMetadata, name: str | None
) -> pb.SessionUse.ValueType:
    """Whether callers must give a session. `name` is the parameter that receives it."""
    if name is None:
        may_use = _reads_own_session(function) or marked.required_variables
        return pb.SESSION_USE_OPTIONAL if may_use else pb.SESSION_USE_NONE
    has_default = parameters_of(function)[name].default is not inspect.Parameter.empty
    return pb.SESSION_USE_OPTIONAL if has_default or accepts_no_session(function) else pb.SESSION_USE_REQUIRED


def _reads_own_session(function: Callable[..., Any]) -> bool:
    """Whether a method of an adapter probably uses `self.session`."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return code is not None and code.co_varnames[:1] == ("self",) and "session" in code.co_names


def _parameter_spec(field: Field) -> pb.ParameterSpec:
    required = field.default is NO_DEFAULT
    spec = pb.ParameterSpec(
        name=field.name, type=type_name(field.type), description=field.description, required=required
    )
    if not required:
        try:
            default = field.info.get_default(call_default_factory=True) if field.info else field.default
            value, payload = _encoding.encode(default)
            if payload is None:
                spec.default_value.CopyFrom(value)
                spec.validation_json = _encoding.encode_json({"default": default}).decode()
        except Invalid:
            pass  # The default cannot be sent, but the parameter remains optional.
    return spec
