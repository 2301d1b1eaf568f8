"""How the objects of standard and library classes become simpler values, through their public interfaces."""

from __future__ import annotations

import functools
import importlib
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, Final, NamedTuple
from uuid import UUID

from snakepit._tools import _hidden
from snakepit._values import _arrays, _forms, _zones


class Kind(NamedTuple):
    """`split` returns an object's state and detail. `make` gets the class and both of these."""

    split: Callable[[Any], tuple[Any, Any]]
    make: Callable[[Any, Any, Any], Any]
    # For a subclass, whose constructor may differ from that of its base.
    is_uncertain: bool = False


def _simple(state: Callable[[Any], Any]) -> Kind:
    """For a class whose constructor takes the state."""
    return Kind(lambda value: (state(value), None), lambda kind, state, _: kind(state))


def _split_moment(moment: Any) -> tuple[str, Any]:
    zone = moment.tzinfo
    detail = {
        "zone": _zones.name_of(moment),
        "label": zone.tzname(None)
        if type(zone) is timezone and not zone.tzname(None).startswith("UTC")
        else "",
        "fold": moment.fold,
        "unit": getattr(moment, "unit", ""),
    }
    return moment.isoformat(), {name: it for name, it in detail.items() if it} or None


def _make_moment(kind: Any, text: str, detail: dict[str, Any] | None) -> Any:
    detail = detail or {}
    moment = kind(text).as_unit(detail["unit"]) if "unit" in detail else kind.fromisoformat(text)
    if "fold" in detail:
        moment = moment.replace(fold=1)
    if "label" in detail:
        return moment.replace(tzinfo=timezone(moment.utcoffset(), detail["label"]))
    return _zones.in_zone(moment, detail["zone"]) if "zone" in detail else moment


def _split_duration(duration: timedelta) -> tuple[float, Any]:
    seconds, exact = timedelta.total_seconds(duration), timedelta.__floordiv__(duration, timedelta.resolution)
    return seconds, None if timedelta(seconds=seconds) == timedelta(microseconds=exact) else {
        "microseconds": exact
    }


def _split_defaultdict(items: defaultdict[Any, Any]) -> tuple[Any, Any]:
    factory = items.default_factory
    return dict(items), factory and factory.__name__


def _split_numpy(value: Any) -> tuple[Any, Any]:
    flat = value.ravel()
    # `tolist` would round a time, or make a plain number of it.
    items = flat.astype({"M": str, "m": "int64"}.get(value.dtype.kind, value.dtype)).tolist()
    dtype = importlib.import_module("numpy.lib.format").dtype_to_descr(value.dtype)
    return items if value.shape else items[0], [dtype, list(value.shape)]


def _make_numpy(kind: Any, state: Any, detail: list[Any]) -> Any:
    numpy, (dtype, shape) = sys.modules["numpy"], detail
    dtype, items = (
        importlib.import_module("numpy.lib.format").descr_to_dtype(dtype),
        state if shape else [state],
    )
    # `array` would make further dimensions of the lists in an array of objects.
    array = numpy.fromiter(items, dtype) if dtype.kind == "O" else numpy.array(items, dtype)
    return array.reshape(shape) if kind is numpy.ndarray else array[0]


def _split_tensor(tensor: Any) -> tuple[Any, Any]:
    array = _arrays.from_tensor(tensor)
    return tensor.tolist() if array is tensor else array, str(tensor.dtype).removeprefix("torch.")


def _make_tensor(_: Any, state: Any, dtype: str) -> Any:
    return sys.modules["torch"].tensor(state, dtype=getattr(sys.modules["torch"], dtype))


def _make_secret(kind: Any, mask: str, _: Any) -> Any:
    return _hidden.lost_secret(kind) if mask else kind(b"" if "Bytes" in kind.__name__ else "")


def _split_secret(secret: Any) -> tuple[Any, Any]:
    return _hidden.MASK if str(secret) not in ("", "b''") else "", None


def _subclass(base: Any) -> Kind:
    """For a subclass of a built-in class that only adds methods. Its constructor can take anything."""

    def make(kind: Any, state: Any, _: Any) -> Any:
        value = base.__new__(kind, state)
        if base in (list, dict, set):
            base.__init__(value, state)
        return value

    return Kind(lambda value: (str.__str__(value) if base is str else base(value), None), make, True)


def _standard_subclass(base: type) -> Kind:
    """For a subclass of a standard class, such as pendulum's `DateTime`."""
    known = _BY_CLASS.get(base, _TEXT)

    def make(kind: Any, state: Any, detail: Any) -> Any:
        if base is not datetime:
            return known.make(kind, state, detail)
        moment = known.make(base, state, detail)
        # pendulum works only with its own class for zones.
        return (
            kind.instance(moment, tz=None)
            if hasattr(kind, "instance")
            else kind.combine(moment, moment.timetz())
        )

    return Kind(known.split, make, True)


_TEXT: Final = _simple(str)
_MOMENT: Final = Kind(_split_moment, _make_moment)
_MAP: Final = _simple(lambda items: dict(items.items()))
_FACTORIES: Final[dict[Any, Any]] = {
    None: None,
    **{it.__name__: it for it in (bool, int, float, str, list, dict, set, tuple, deque, Counter)},
}
_BY_CLASS: Final[dict[type, Kind]] = {
    tuple: _simple(list),
    set: _simple(_forms.form),
    frozenset: _simple(_forms.form),
    bytearray: _simple(bytes),
    complex: _TEXT,
    OrderedDict: _MAP,
    Counter: _MAP,
    defaultdict: Kind(_split_defaultdict, lambda kind, state, name: kind(_FACTORIES[name], state)),
    deque: Kind(lambda items: (list(items), items.maxlen), lambda kind, state, size: kind(state, size)),
    range: Kind(lambda it: (list(it), [it.start, it.stop, it.step]), lambda kind, _, bounds: kind(*bounds)),
    date: Kind(lambda day: (day.isoformat(), None), lambda kind, text, _: kind.fromisoformat(text)),
    datetime: _MOMENT,
    time: _MOMENT,
    timedelta: Kind(_split_duration, lambda kind, seconds, exact: kind(**(exact or {"seconds": seconds}))),
}
_BY_NAME: Final[dict[str, Kind]] = {
    "pandas.Timestamp": _MOMENT,
    "pandas.Timedelta": Kind(
        lambda it: (it.total_seconds(), it.to_timedelta64()), lambda kind, _, it: kind(it)
    ),
    "pandas.Period": Kind(lambda it: (str(it), it.freqstr), lambda kind, text, freq: kind(text, freq)),
    "pandas.Interval": Kind(
        lambda it: (str(it), [it.left, it.right, it.closed]), lambda kind, _, it: kind(*it)
    ),
    "pandas.NaTType": Kind(lambda _: ("NaT", None), lambda *_: sys.modules["pandas"].NaT),
    "pandas.NAType": Kind(lambda _: (None, None), lambda *_: sys.modules["pandas"].NA),
    "msgspec.UnsetType": Kind(lambda _: (None, None), lambda *_: sys.modules["msgspec"].UNSET),
    "torch.Tensor": Kind(_split_tensor, _make_tensor),
}
# All classes of these modules parse their own text.
_TEXT_PACKAGES: Final = ("decimal", "fractions", "ipaddress", "pathlib", "uuid")
_EXTENDED: Final = (datetime, date, time, timedelta, Decimal, UUID)
_BUILT_IN: Final = (str, int, float, bytes, tuple, list, dict, set, frozenset)


@functools.lru_cache(maxsize=4096)
def kind_of(kind: Any) -> Kind | None:
    """None if the instances of a class can't be restored, or have fields."""
    package = kind.__module__.partition(".")[0]
    if known := _BY_CLASS.get(kind) or _BY_NAME.get(f"{package}.{kind.__name__}"):
        return known
    if issubclass(kind, Enum):
        return _simple(lambda member: member.value)
    if package in _TEXT_PACKAGES or (package.startswith("pydantic") and hasattr(kind, "unicode_string")):
        return _TEXT
    if _hidden.is_pydantic_secret(kind):
        return Kind(_split_secret, _make_secret)
    if package == "numpy":
        numpy = sys.modules["numpy"]
        return (
            Kind(_split_numpy, _make_numpy)
            if kind is numpy.ndarray or issubclass(kind, numpy.generic)
            else None
        )
    if standard := next((base for base in _EXTENDED if issubclass(kind, base)), None):
        return _standard_subclass(standard)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return Kind(lambda value: (list(value), list(value._fields)), _make_named_tuple)
    base = next((base for base in _BUILT_IN if issubclass(kind, base)), None)
    between = kind.__mro__[: kind.__mro__.index(base)] if base else ()
    # A class that is written in C, or has slots, can have more state.
    is_native = any(type(member) is type(len) for it in between for member in vars(it).values())
    return (
        None
        if not between or is_native or any(vars(it).get("__slots__") for it in between)
        else _subclass(base)
    )


def _make_named_tuple(kind: Any, items: list[Any], names: list[str]) -> Any:
    fields = kind._field_defaults | dict(zip(names, items, strict=True))
    if fields.keys() != set(kind._fields):
        raise ValueError(f"its field {min(fields.keys() ^ set(kind._fields))} was added or removed")
    return kind._make(fields[name] for name in kind._fields)


def can_restore(known: Kind, value: Any) -> bool:
    """Whether an object has nothing beyond what its `Kind` keeps."""
    if type(value) is defaultdict:
        return value.default_factory in _FACTORIES.values()
    if not known.is_uncertain:
        return True
    try:
        made = known.make(type(value), *known.split(value))
        if isinstance(value, _BUILT_IN):
            return not getattr(value, "__dict__", None)
        return type(made) is type(value) and repr(made) == repr(value)
    except Exception:
        return False
