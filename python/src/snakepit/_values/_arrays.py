"""Encodes and decodes arrays of numbers: little-endian, row-major bytes with a dtype and a shape.

Encodes numpy arrays, `array.array` and memoryviews of numbers, with one copy. Decodes to read-only numpy
arrays without a copy, if numpy is installed. numpy is imported when the first array is decoded.
"""

from __future__ import annotations

import functools
import math
import struct
import sys
from array import array
from typing import Any, Final, NamedTuple

from snakepit.errors import Invalid

# The code of each dtype in `array` and `struct`, and its size in bytes.
DTYPES: Final = {
    "float16": ("e", 2),
    "float32": ("f", 4),
    "float64": ("d", 8),
    "int8": ("b", 1),
    "uint8": ("B", 1),
    "int16": ("h", 2),
    "uint16": ("H", 2),
    "int32": ("i", 4),
    "uint32": ("I", 4),
    "int64": ("q", 8),
    "uint64": ("Q", 8),
    "bool": ("?", 1),
}
# Dtypes that `array` does not support.
_BY_STRUCT: Final = frozenset(("float16", "bool"))
_SIGNED: Final = {1: "int8", 2: "int16", 4: "int32", 8: "int64"}
_UNSIGNED: Final = {1: "uint8", 2: "uint16", 4: "uint32", 8: "uint64"}
_DIMENSIONS_MAX: Final = 64
# The maximum number of nested lists for an array without elements. Only its shape limits their number.
_EMPTY_LISTS_MAX: Final = 65_536


class Raw(NamedTuple):
    """An encoded array."""

    dtype: str
    shape: tuple[int, ...]
    data: bytes


class Description(NamedTuple):
    """The description of a received array. `kind` is tensor or embedding."""

    kind: str
    dtype: str
    shape: tuple[int, ...]


def raw(value: Any) -> Raw | None:
    """Encode an array; None if the value is not an array or its dtype is not supported."""
    if isinstance(value, array):
        return _from_buffer(memoryview(value))
    if isinstance(value, memoryview):
        # Plain bytes are not an array.
        return None if value.format in ("B", "b", "c") and value.ndim == 1 else _from_buffer(value)
    if not is_raw(value):
        return None
    little = value.astype(value.dtype.newbyteorder("<"), copy=False)
    return Raw(value.dtype.name, value.shape, little.tobytes())


def is_raw(value: Any) -> bool:
    """Whether a value is an array of numpy that `raw` encodes."""
    numpy = sys.modules.get("numpy")
    if numpy is None or type(value).__module__ != "numpy" or not isinstance(value, numpy.ndarray):
        return False
    return bool(value.dtype.name in DTYPES and value.ndim)


def from_tensor(value: Any) -> Any:
    """A tensor of torch as an array of numpy, if numpy has its dtype. Other values stay unchanged."""
    tensor: Any = getattr(sys.modules.get("torch"), "Tensor", ())
    if not isinstance(value, tensor) or _numpy() is None:
        return value
    try:
        return value.detach().cpu().numpy()
    except (TypeError, RuntimeError):
        return value


def describe(description: dict[str, Any], payload_bytes: int) -> Description:
    """Read an array's JSON description. Raises Invalid if it contradicts itself or the payload's size."""
    dtype, shape = description.get("dtype"), description.get("shape")
    if dtype not in DTYPES:
        raise Invalid(f"dtype {dtype!r} is not known; use one of {', '.join(DTYPES)}")
    return Description(
        str(description.get("type", "")), dtype, checked_shape(shape, payload_bytes, DTYPES[dtype][1], dtype)
    )


def checked_shape(shape: Any, payload_bytes: int, size: int, dtype: str) -> tuple[int, ...]:
    """Check that a shape matches the payload's size. Raises Invalid if it does not."""
    if not isinstance(shape, list) or not all(isinstance(n, int) and n >= 0 for n in shape):
        raise Invalid("a binary value's shape is not a list of sizes")
    if len(shape) > _DIMENSIONS_MAX:
        raise Invalid(f"a binary value's shape has more than {_DIMENSIONS_MAX} dimensions")
    if math.prod(shape) * size != payload_bytes:
        raise Invalid(f"data size doesn't match shape: {payload_bytes} bytes for {shape} of {dtype}")
    return tuple(shape)


def elements(description: Description, payload: bytes) -> list[Any]:
    """All elements in a flat list, as Python numbers."""
    code, size = DTYPES[description.dtype]
    if description.dtype in _BY_STRUCT:
        return list(struct.unpack(f"<{len(payload) // size}{code}", payload))
    elements_ = array(code, payload)
    if sys.byteorder == "big":
        elements_.byteswap()
    return elements_.tolist()


def read(description: Description, payload: bytes) -> Any:
    """Decode to a numpy array that uses the payload's memory. Without numpy, return the JSON equivalent."""
    numpy = _numpy()
    if numpy is None:
        return as_lists(description, payload)
    dtype = numpy.dtype(description.dtype).newbyteorder("<")
    try:
        if not payload:
            empty = numpy.zeros(description.shape, dtype)
            empty.flags.writeable = False
            return empty
        return numpy.frombuffer(payload, dtype).reshape(description.shape)
    except (ValueError, OverflowError, MemoryError) as error:
        raise Invalid(f"numpy cannot make an array of shape {list(description.shape)}: {error}") from error


def as_lists(description: Description, payload: bytes) -> Any:
    """Decode an array as lists."""
    if description.kind == "list":
        return nested(description, payload)
    flat = elements(description, payload)
    return {"shape": list(description.shape), "data": flat} if description.kind == "tensor" else flat


def nested(description: Description, payload: bytes) -> list[Any]:
    """The elements in nested lists, like numpy's `tolist`. Raises Invalid for too many lists."""
    level_size, list_count = 1, 0
    for length in description.shape:
        list_count += level_size
        level_size *= length
    if list_count > max(_EMPTY_LISTS_MAX, len(payload)):
        raise Invalid(
            f"an array of shape {list(description.shape)} is {list_count} lists; read it with numpy"
        )
    level: list[Any] = elements(description, payload)
    if 0 in description.shape:
        return _empty(description.shape)
    for length in reversed(description.shape[1:]):
        level = [level[start : start + length] for start in range(0, len(level), length)]
    return level


def _empty(shape: tuple[int, ...]) -> list[Any]:
    return [_empty(shape[1:]) for _ in range(shape[0])] if len(shape) > 1 else []


def shape_of(nested: object) -> list[int]:
    """The shape of nested lists. Raises Invalid if lists of one level have different lengths."""
    if not isinstance(nested, (list, tuple)):
        return []
    shapes = [shape_of(item) for item in nested]
    if any(shape != shapes[0] for shape in shapes):
        raise Invalid("data size doesn't match shape: the nested lists have different lengths")
    return [len(nested), *(shapes[0] if shapes else [])]


def _from_buffer(view: memoryview) -> Raw | None:
    dtype = _dtype(view.format.lstrip("@="), view.itemsize)
    if dtype is None or view.ndim == 0:
        return None
    data = view.tobytes()
    if sys.byteorder == "big":
        swapped = array(DTYPES[dtype][0].replace("e", "h").replace("?", "B"), data)
        swapped.byteswap()
        data = swapped.tobytes()
    return Raw(dtype, tuple(view.shape or ()), data)


def _dtype(code: str, size: int) -> str | None:
    """The dtype of a native code. The size of `l` and `n` depends on the platform."""
    if len(code) != 1:
        return None
    if code in "bhilqn":
        return _SIGNED.get(size)
    if code in "BHILQN":
        return _UNSIGNED.get(size)
    return {"e": "float16", "f": "float32", "d": "float64", "?": "bool"}.get(code)


@functools.cache
def _numpy() -> Any:
    try:
        import numpy
    except ImportError:
        return None
    return numpy
