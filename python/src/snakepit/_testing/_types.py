"""The types of variables and their constraints, as nodes check them (docs/reference/encoding.md)."""

from __future__ import annotations

import json
import math
import re
from array import array
from collections.abc import Callable, Mapping
from typing import Any, Final

from google.protobuf.any_pb2 import Any as Encoded

from snakepit._proto.snakepit_bridge_pb2 import Variable
from snakepit._values import _arrays, _encoding
from snakepit._values._codec import encode_raw
from snakepit.errors import Invalid

# An encoded value and its payload.
Value = tuple[Encoded, bytes]

_FLOATS: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_TRUTHS: Final[dict[Any, bool]] = {"true": True, "false": False, 1: True, 0: False}
# The types whose values are kept as they are, with the error for others.
_PLAIN: Final[dict[str, tuple[type, str]]] = {
    "map": (dict, "must be a map"),
    "list": (list, "must be a list"),
    "null": (type(None), "must be null"),
    "bytes": (bytes, "must be bytes"),
}


def convert_for(variable: Variable, value: Value) -> Value:
    """Convert a value to the variable's type. A variable of type `any` takes it unchanged."""
    if variable.free_type:
        return value
    return convert(variable.type, *value, json.loads(variable.constraints_json or "{}") or {})


def convert(kind: str, value: Encoded, payload: bytes, constraints: Mapping[str, Any]) -> Value:
    """Convert a value to the type of its variable. Raises Invalid if it does not match, as a node does."""
    if kind in ("embedding", "tensor"):
        return _array(kind, value, payload, constraints)
    decoded = _encoding.decode(value, payload or None)
    if kind in _PLAIN:
        expected, error = _PLAIN[kind]
        _require(isinstance(decoded, expected), error)
        return value, payload
    reader = _SCALARS.get(kind)
    if reader is None:
        known = ", ".join([*_SCALARS, "embedding", "tensor", *_PLAIN])
        raise Invalid(f"Unknown type: {kind}; hint: use one of {known}", hint=f"use one of {known}")
    return _encoding.encode(reader(decoded, constraints), kind)[0], b""


def _require(condition: bool, error: str) -> None:
    if not condition:
        raise Invalid(error)


def _float(value: Any, constraints: Mapping[str, Any]) -> float:
    value = _FLOATS.get(value, value) if isinstance(value, str) else value
    _require(isinstance(value, (int, float)) and not isinstance(value, bool), "must be a number")
    number = float(value)
    return number if not math.isfinite(number) else _within(number, constraints)


def _integer(value: Any, constraints: Mapping[str, Any]) -> int:
    _require(isinstance(value, (int, float)) and not isinstance(value, bool), "must be an integer")
    _require(isinstance(value, int) or value.is_integer(), f"must be a whole number, got {value}")
    return int(_within(int(value), constraints))


def _within(number: Any, constraints: Mapping[str, Any]) -> Any:
    low, high = constraints.get("min"), constraints.get("max")
    _require(low is None or number >= low, f"value {number} is below minimum {low}")
    _require(high is None or number <= high, f"value {number} is above maximum {high}")
    return number


def _boolean(value: Any, _: Mapping[str, Any]) -> bool:
    truth = _TRUTHS.get(value) if isinstance(value, (str, int)) else None
    if truth is None:
        raise Invalid("must be a boolean (true or false)")
    return truth


def _string(value: Any, constraints: Mapping[str, Any]) -> str:
    _require(value is not None, "cannot be nil")
    text = _text(value, "must be a string")
    low, high = constraints.get("min_length"), constraints.get("max_length")
    _require(low is None or len(text) >= low, f"must be at least {low} characters, got {len(text)}")
    _require(high is None or len(text) <= high, f"must be at most {high} characters, got {len(text)}")
    pattern = constraints.get("pattern")
    _require(pattern is None or _matches(pattern, text), f"must match pattern: {pattern}")
    choices = constraints.get("enum")
    _require(choices is None or text in choices, f"must be one of: {', '.join(choices or ())}")
    return text


def _matches(pattern: str, text: str) -> bool:
    try:
        return re.search(pattern, text) is not None
    except re.error:
        return pattern in text


def _choice(value: Any, constraints: Mapping[str, Any]) -> str:
    text = _text("" if value is None else value, "must be a string")
    choices = constraints.get("choices")
    _require(not choices or text in choices, f"must be one of: {', '.join(choices or ())}")
    return text


def _module(value: Any, constraints: Mapping[str, Any]) -> str:
    text = _text("" if value is None else value, "must be a module name")
    modules = constraints.get("allowed_modules")
    _require(
        not modules or text in modules, f"must be one of the allowed modules: {', '.join(modules or ())}"
    )
    return text


def _text(value: Any, error: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    _require(isinstance(value, str), error)
    return str(value)


_SCALARS: Final[dict[str, Callable[[Any, Mapping[str, Any]], Any]]] = {
    "float": _float,
    "integer": _integer,
    "string": _string,
    "boolean": _boolean,
    "choice": _choice,
    "module": _module,
}


def _array(kind: str, value: Encoded, payload: bytes, constraints: Mapping[str, Any]) -> Value:
    if not _encoding.is_array(value, payload or None):
        value, payload = _array_of_json(kind, _encoding.decode(value, payload or None))
    shape = list(_encoding.describe_array(value.value, payload).shape)
    if kind == "embedding":
        _require(len(shape) == 1, "must be a numeric list")
        dimensions = constraints.get("dimensions")
        _require(dimensions in (None, shape[0]), f"must have exactly {dimensions} dimensions")
    else:
        _require(constraints.get("shape") in (None, shape), f"shape must be {constraints.get('shape')}")
    return value, payload


def _array_of_json(kind: str, value: Any) -> Value:
    """An array that was sent as lists. A tensor of whole numbers is int64, everything else float64."""
    if kind == "embedding":
        _require(isinstance(value, list), "must be a numeric list")
        shape, numbers = [len(value)], value
    else:
        is_tensor = isinstance(value, dict) and {"shape", "data"} <= value.keys()
        _require(is_tensor, "must be a tensor with shape and data")
        shape, numbers = value["shape"], list(_flat(value["data"]))
    is_numeric = all(isinstance(n, (int, float)) and not isinstance(n, bool) for n in numbers)
    _require(is_numeric, "must be a list of numbers")
    _require(math.prod(shape) == len(numbers), "must be a tensor with shape and data")
    is_whole = kind == "tensor" and all(isinstance(number, int) for number in numbers)
    data = array("q" if is_whole else "d", numbers).tobytes()
    return encode_raw(_arrays.Raw("int64" if is_whole else "float64", tuple(shape), data), kind)


def _flat(data: Any) -> Any:
    for item in data:
        if isinstance(item, list):
            yield from _flat(item)
        else:
            yield item
