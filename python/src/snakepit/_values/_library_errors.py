"""Finds out what an exception of numpy, torch or jax means, and what to do about it, from its text."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

_SHAPE_KIND: Final = "shape_mismatch"
_DTYPE: Final = "dtype_mismatch"
_DEVICE: Final = "device_mismatch"
_MEMORY: Final = "out_of_memory"

_HINTS: Final = {
    _SHAPE_KIND: "compare the shapes in details, and reshape, transpose or pad the actual one",
    _DTYPE: "convert one of them so that both have the same dtype",
    _DEVICE: "move the model and the data to the same device before the operation",
    _MEMORY: "use a smaller batch or a smaller dtype, or work in pieces",
}
_ACCELERATOR_HINT: Final = "; free cached memory of the device"
KINDS: Final = frozenset(_HINTS)

_TEXT_CHARS_MAX: Final = 4096
_UNITS: Final = {
    "": 1,
    "b": 1,
    "bytes": 1,
    **{f"{letter}b": 1000**n for n, letter in enumerate("kmgtpe", 1)},
    **{f"{letter}ib": 1024**n for n, letter in enumerate("kmgtpe", 1)},
}
# In torch, a GB is 1024³ bytes too.
_TORCH_UNITS: Final = _UNITS | {f"{letter}b": 1024**n for n, letter in enumerate("kmgtpe", 1)}


@dataclass(frozen=True, slots=True)
class Problem:
    """The meaning of an exception. All fields are empty if it is not known."""

    kind: str = ""
    hint: str = ""
    details: Mapping[str, str] = field(default_factory=dict)


Details = dict[str, str]
# Converts the named groups of a match to details.
_Convert = Callable[[Details], Details]
_Row = tuple[str, re.Pattern[str], _Convert | None]


def describe(error: BaseException, text: str) -> Problem:
    """The meaning of an exception with this text."""
    text = text[:_TEXT_CHARS_MAX]
    for kind, pattern, convert in _table() if _CANDIDATE.search(text) else ():
        match = pattern.search(text)
        if match is not None:
            details = {name: value.strip() for name, value in match.groupdict().items() if value}
            return _problem(kind, convert(details) if convert else details)
    if isinstance(error, MemoryError):
        return Problem(_MEMORY, _HINTS[_MEMORY], {"device": "cpu"})
    return Problem()


def _problem(kind: str, details: Details) -> Problem:
    is_cuda = ["cuda" in details.get(f"{side}_dtype", "") for side in ("expected", "actual")]
    # Torch uses the same text for tensors with different dtypes and for tensors on different devices.
    if kind == _DTYPE and is_cuda[0] != is_cuda[1]:
        kind = _DEVICE
        details = {
            f"{side}_device": "cuda" if "cuda" in details[f"{side}_dtype"] else "cpu"
            for side in ("expected", "actual")
            if f"{side}_dtype" in details
        }
    is_on_accelerator = kind == _MEMORY and details.get("device", "cpu") != "cpu"
    return Problem(kind, _HINTS[kind] + (_ACCELERATOR_HINT if is_on_accelerator else ""), details)


def _bytes(units: Mapping[str, int], device: str = "") -> _Convert:
    """Converts an amount and its unit to bytes, and adds the device."""

    def convert(details: Details) -> Details:
        amount, unit = details.pop("amount", ""), details.pop("unit", "").lower()
        # Any text can look like an amount. Longer ones may be too large for a float.
        if amount and len(amount) <= 30 and unit in units:
            details["requested_bytes"] = str(int(float(amount) * units[unit]))
        number = details.pop("number", "")
        if device:
            details.setdefault("device", f"{device}:{number}" if number else device)
        return details

    return convert


def _matrices(details: Details) -> Details:
    """Converts shapes such as `2x3` to `(2, 3)`."""
    return {
        name: f"({', '.join(value.split('x'))})" if name.endswith("shape") else value
        for name, value in details.items()
    }


_SHAPE: Final = r"[(\[][\d, ]*[)\]]"
_SIZE: Final = r"(?P<amount>\d+(?:\.\d*)?) ?(?P<unit>bytes|[KMGTPE]?i?B)\b"
# Most texts have none of these words, and need no further search.
_CANDIDATE: Final = re.compile(
    r"(?i)shape|size|dtype|type|dimension|device|memor|alloc|aligned|channels|resource"
)


def _row(kind: str, pattern: str, convert: _Convert | None = None) -> _Row:
    """A row of the table. `<E>` and `<A>` stand for the expected and the actual shape."""
    pattern = pattern.replace("<E>", f"(?P<expected_shape>{_SHAPE})")
    return kind, re.compile(pattern.replace("<A>", f"(?P<actual_shape>{_SHAPE})")), convert


@functools.cache
def _table() -> tuple[_Row, ...]:
    """Compiled at first use, because this takes longer than all other imports of a worker."""
    return (
        # Memory comes first, because these texts mention sizes and shapes too.
        _row(_MEMORY, rf"Unable to allocate {_SIZE}(?: for an array with shape <A>)?", _bytes(_UNITS, "cpu")),
        _row(_MEMORY, rf"CUDA out of memory\. Tried to allocate {_SIZE}\.? \(?GPU (?P<number>\d+)", _bytes(_TORCH_UNITS, "cuda")),
        _row(_MEMORY, rf"CUDA out of memory(?:.{{0,300}}?Tried to allocate {_SIZE})?", _bytes(_TORCH_UNITS, "cuda")),
        _row(_MEMORY, rf"HIP out of memory(?:.{{0,300}}?Tried to allocate {_SIZE})?", _bytes(_TORCH_UNITS, "hip")),
        _row(_MEMORY, rf"MPS backend out of memory(?:.{{0,300}}?Tried to allocate {_SIZE})?", _bytes(_TORCH_UNITS, "mps")),
        _row(_MEMORY, r"CUDA error: out of memory|CUDA_ERROR_OUT_OF_MEMORY|CUBLAS_STATUS_ALLOC_FAILED", _bytes({}, "cuda")),
        _row(_MEMORY, rf"can't allocate memory: you tried to allocate {_SIZE}", _bytes(_UNITS, "cpu")),
        _row(_MEMORY, rf"(?:Out of memory|RESOURCE_EXHAUSTED).{{0,200}}?(?:trying|Failed) to allocate (?:request for )?{_SIZE}", _bytes(_UNITS)),
        _row(_MEMORY, r"RESOURCE_EXHAUSTED|[Oo]ut of memory|[Cc]annot allocate memory"),
        # Devices.
        _row(_DEVICE, r"found at least two devices, (?P<expected_device>[\w:]+) and (?P<actual_device>[\w:]+)"),
        _row(_DEVICE, r"same device, but got .{1,60}? is on (?P<actual_device>[\w:]+), different from other tensors on (?P<expected_device>[\w:]+)"),
        _row(_DEVICE, r"Expected object of device type (?P<expected_device>\w+) but got device type (?P<actual_device>\w+)"),
        _row(_DEVICE, r"can't convert (?P<actual_device>\w+:?\d*) device type tensor to numpy"),
        _row(_DEVICE, r"incompatible devices for jitted computation.{0,200}?on platform (?P<expected_device>\w+).{0,300}?on platform (?P<actual_device>\w+)"),
        # Dtypes.
        _row(_DTYPE, r"Input type \((?P<actual_dtype>[\w.]+)\) and (?:weight|bias) type \((?P<expected_dtype>[\w.]+)\) should be the same"),
        _row(_DTYPE, r"expected scalar type (?P<expected_dtype>\w+) but found (?P<actual_dtype>\w+)"),
        _row(_DTYPE, r"to have the same dtype, but got: (?P<expected_dtype>[\w:]+) != (?P<actual_dtype>[\w:]+)"),
        _row(_DTYPE, r"must have the same dtype, but got (?P<expected_dtype>[\w:.]+) and (?P<actual_dtype>[\w:.]+)"),
        _row(_DTYPE, r"requires arguments to have the same dtypes, got (?P<expected_dtype>\w+), (?P<actual_dtype>\w+)"),
        _row(_DTYPE, r"Cannot cast .{0,80}?from dtype\('(?P<actual_dtype>[^']+)'\) to dtype\('(?P<expected_dtype>[^']+)'\)"),
        _row(_DTYPE, r"did not contain a loop with signature matching types \((?:<class 'numpy\.dtypes\.)?(?:dtype\(')?(?P<expected_dtype>[^')>]+)'?\)?>?, (?:<class 'numpy\.dtypes\.)?(?:dtype\(')?(?P<actual_dtype>[^')>]+)"),
        _row(_DTYPE, r"ufunc '[^']+' not supported for the input types"),
        _row(_DTYPE, r"Expected tensor for argument #\d+ '\w+' to have (?:one of the following )?scalar types?:? (?P<expected_dtype>[\w, ]+); but got (?:\w+\.)*(?P<actual_dtype>\w+)"),
        # Shapes.
        _row(_SHAPE_KIND, r"shapes cannot be multiplied \((?P<expected_shape>\d+x\d+) and (?P<actual_shape>\d+x\d+)\)", _matrices),
        _row(_SHAPE_KIND, r"could not be broadcast together with (?:remapped )?shapes (?:\[original->remapped\]: )?<E>(?: and)? <A>"),
        _row(_SHAPE_KIND, r"shapes <E> and <A> not aligned"),
        _row(_SHAPE_KIND, r"could not broadcast input array from shape <A> into shape <E>"),
        _row(_SHAPE_KIND, r"cannot reshape array of size (?P<actual_size>\d+) into shape <E>"),
        _row(_SHAPE_KIND, r"shape '<E>' is invalid for input of size (?P<actual_size>\d+)"),
        _row(_SHAPE_KIND, r"mismatch in its core dimension (?P<dimension>\d+), .{0,200}?\(size (?P<actual_size>\d+) is different from (?P<expected_size>\d+)\)"),
        _row(_SHAPE_KIND, r"along dimension (?P<dimension>\d+), the array at index 0 has size (?P<expected_size>\d+) and the array at index \d+ has size (?P<actual_size>\d+)"),
        _row(_SHAPE_KIND, r"size of tensor a \((?P<actual_size>\d+)\) must match the size of tensor b \((?P<expected_size>\d+)\) at non-singleton dimension (?P<dimension>\d+)"),
        _row(_SHAPE_KIND, r"copying a param with shape torch\.Size\(<A>\) from checkpoint, the shape in current model is torch\.Size\(<E>\)"),
        _row(_SHAPE_KIND, r"expected input<A> to have (?P<expected_size>\d+) channels, but got (?P<actual_size>\d+) channels"),
        _row(_SHAPE_KIND, r"Expected input batch_size \((?P<actual_size>\d+)\) to match target batch_size \((?P<expected_size>\d+)\)"),
        _row(_SHAPE_KIND, r"incompatible shapes for broadcasting: <E>, <A>"),
        _row(_SHAPE_KIND, r"Incompatible shapes for broadcasting: (?:shapes=\[)?<E>,? (?:and )?<A>"),
        _row(_SHAPE_KIND, r"contracting dimensions to have the same shape, got <E> and <A>"),
        _row(_SHAPE_KIND, r"all (?:the )?input arrays? (?:must have the same shape|dimensions)|inhomogeneous shape|must have the same shape"),
    )  # fmt: skip
