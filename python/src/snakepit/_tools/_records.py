"""Takes apart and builds the instances of pydantic models, data classes, attrs classes and msgspec structs.

Excluded fields, private attributes and other attributes that aren't fields are hidden. A class can often
rebuild them from its visible fields; the others are lost.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
import operator
import re
import sys
import zlib
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import repeat
from typing import Any, Final

from snakepit._tools import _hidden, _validators
from snakepit._tools._types import NO_DEFAULT, Field, Type, parse
from snakepit._values import _models
from snakepit._values._copying import put_all

_MISSING: Final = object()
_HOOKS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")
_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")


@functools.lru_cache(maxsize=4096)
def record_class(kind: type) -> RecordClass | None:
    """None if the instances of a class are not made of fields."""
    if issubclass(kind, dict | list | tuple | BaseException | type):
        return None
    parsed = parse(kind)
    return None if parsed.sent is None else RecordClass(parsed)


class RecordClass:
    """A class with fields."""

    def __init__(self, parsed: Type) -> None:
        self.parsed = parsed
        self.kind: Any = parsed.origin
        self.is_model = parsed.kind == "model"
        self._is_open = parsed.is_open
        # SDKs exclude fields from their requests, and not because these are secret.
        self.is_from_sdk = _models.is_from_sdk(self.kind)
        # A struct's tag and an `InitVar` aren't attributes.
        stored = [it for it in parsed.fields if it.attribute and (it.is_sent or parsed.is_pydantic)]
        self.fields = {it.attribute: it for it in stored if it.is_sent or self.is_from_sdk}
        self.excluded = {it.attribute for it in stored if it.attribute not in self.fields}
        # pydantic also excludes fields by a condition, and those of other classes inside its models.
        self._exclusions = {name: test for name, it in self.fields.items() if (test := _exclusion(it))}
        # The fields that the constructor doesn't take.
        self.assigned = [name for name, it in self.fields.items() if it.is_ignored]
        self._names = {*self.fields, *self.excluded}
        self._private = getattr(self.kind, "__private_attributes__", {})
        self._declared_hidden = {*self.excluded, *self._private}
        self._hooks = [getattr(self.kind, name) for name in _HOOKS if hasattr(self.kind, name)]
        slots = (vars(base).get("__slots__", ()) for base in self.kind.__mro__)
        self._slots = [name for names in slots for name in names if not name.startswith("__")]

    @cached_property
    def version(self) -> int:
        """A checksum that changes with the fields, their types, and the attributes that hooks use."""
        fields = sorted((name, str(it.type.hint)) for name, it in self.fields.items())
        used = [getattr(getattr(hook, "__code__", None), "co_names", ()) for hook in self._hooks]
        return zlib.crc32(_ADDRESS.sub("", repr([fields, sorted(self._declared_hidden), used])).encode())

    @cached_property
    def model_fields(self) -> set[str]:
        """The names of all fields of a model. pydantic's own attribute is slow."""
        return set(self.kind.model_fields)

    @cached_property
    def required(self) -> set[str]:
        """The visible fields without a default."""
        return {
            name
            for name, it in self.fields.items()
            if (it.info.is_required() if self.is_model else it.default is NO_DEFAULT)
        }

    @cached_property
    def added_fields(self) -> dict[type, str]:
        """For each base class with fewer fields, one of the fields that it lacks."""
        bases = () if self.is_from_sdk else filter(None, map(record_class, self.kind.__mro__[1:]))
        lacking = ((base.kind, self.fields.keys() - base.fields.keys()) for base in bases if base.fields)
        return {kind: min(names) for kind, names in lacking if names}

    @cached_property
    def has_code(self) -> bool:
        """Whether creating an instance runs validators, converters or hooks."""
        if self.parsed.is_pydantic:
            return "code" in _models.traits(self.kind)
        return bool(self._hooks) or hasattr(self.kind, "__attrs_attrs__")

    @cached_property
    def is_recursive(self) -> bool:
        """Whether an instance can contain itself."""
        return any(self.kind in it.type.classes or "any" in it.type.kinds for it in self.fields.values())

    @cached_property
    def has_hidden_keys(self) -> bool:
        """Whether it is a model with a `TypedDict` that excludes some of its keys."""
        typed_dicts = (it for it in self.parsed.within() if it.is_typed_dict) if self.is_model else ()
        return any(_exclusion(field) for it in typed_dicts for field in it.fields)

    def split(self, value: Any, *, in_model: bool = False) -> tuple[dict[str, Any], dict[str, Any]]:
        """The visible and the hidden attributes of an instance. The caller must not change the two maps."""
        visible, hidden = self._split(value)
        if not (in_model and self._exclusions) or self.is_from_sdk:
            return visible, hidden
        tests = self._exclusions.items()
        moved = {name: visible[name] for name, test in tests if name in visible and test(visible[name])}
        return {name: item for name, item in visible.items() if name not in moved}, hidden | moved

    def _split(self, value: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        attributes = getattr(value, "__dict__", {})
        if self.is_model:
            visible, extra = attributes, value.__pydantic_extra__
            if extra or attributes.keys() != self.fields.keys():
                visible = {name: attributes[name] for name in self.fields if name in attributes} | (
                    extra or {}
                )
            elif not self._private:
                return visible, {}
            attributes = attributes | (getattr(value, "__pydantic_private__", None) or {})
        else:
            visible = _read_all(value, self.fields)
            attributes = attributes | _read_all(value, (it for it in self._slots if it not in visible))
        return visible, {name: item for name, item in attributes.items() if name not in visible}

    @cached_property
    def is_simple(self) -> bool:
        """Whether it is a model or a data class whose instances need nothing but their fields in a dict."""
        if not (self.is_model or hasattr(self.kind, "__dataclass_fields__")) or self.parsed.root is not None:
            return False
        members = (inspect.getattr_static(self.kind, name, None) for name in self.fields)
        is_managed = self._slots or any(hasattr(member, "__set__") for member in members)
        has_hidden = self._declared_hidden or self._exclusions or self.has_hidden_keys
        return bool(self.fields) and not (is_managed or has_hidden or self._is_open)

    def are_whole(self, maps: Sequence[Mapping[str, Any]]) -> bool:
        """Whether the class is simple, and each of these maps has exactly its fields."""
        names = self.fields.keys()
        return self.is_simple and set(map(len, maps)) == {len(names)} and set().union(*maps) == names

    def columns(self, values: list[Any]) -> dict[str, list[Any]] | None:
        """The fields of several instances. None unless they are models that consist of nothing else."""
        if not self.is_model or self.added_fields or not self.are_whole(maps := list(map(vars, values))):
            return None
        return {name: list(map(operator.itemgetter(name), maps)) for name in self.fields}

    def unset(self, value: Any) -> list[str]:
        """The fields of a model that were never given or assigned."""
        if not self.is_model:
            return []
        given = value.__pydantic_fields_set__
        return sorted(self._names - given)

    def lost(self, visible: dict[str, Any], hidden: dict[str, Any]) -> list[str]:
        """The hidden attributes that an instance which is rebuilt from the visible ones wouldn't have."""
        instance = self.construct(visible)
        rebuilt = {} if instance is None else dict(ChainMap(*self.split(instance)))

        def is_lost(name: str) -> bool:
            item, other = hidden[name], rebuilt.get(name, _MISSING)
            if name not in self._names:
                # The class's own new lock, client or ORM state is as good as the original's.
                is_resource = type(item) is type(other) and _is_compared_by_identity(type(item))
                if is_resource or _hidden.has_own_descriptor(self.kind, name):
                    return False
            return not is_same(item, other)

        return sorted(filter(is_lost, hidden))

    def build(self, visible: dict[str, Any], *, constructs: bool) -> Any:
        """An instance with exactly these fields. With `constructs`, its class adds the other attributes."""
        is_plain = self.is_model or hasattr(self.kind, "__dataclass_fields__")
        instance = self.construct(visible) if constructs or not is_plain else None
        if instance is None:
            instance = object.__new__(self.kind)
            if self.is_model:
                object.__setattr__(instance, "__pydantic_extra__", {} if self._is_open else None)
                object.__setattr__(instance, "__pydantic_private__", {} if self._private else None)
                if visible.keys() == self.fields.keys():
                    object.__setattr__(instance, "__dict__", visible)
                    return instance
            changed = visible
        else:
            # Hidden attributes may refer to the constructor's own copies, so equal ones stay.
            built = self.split(instance)[0]
            changed = {name: it for name, it in visible.items() if not is_same(it, built.get(name, _MISSING))}
        for name, item in changed.items():
            self.put(instance, name, item)
        return instance

    def build_all(self, maps: list[dict[str, Any]], unset: Iterable[str]) -> list[Any]:
        """Instances that take over these maps, which `are_whole`."""
        instances = list(map(object.__new__, repeat(self.kind, len(maps))))
        put_all(instances, "__dict__", maps)
        if self.is_model:
            put_all(
                instances, "__pydantic_fields_set__", map(set, repeat(self.model_fields.difference(unset)))
            )
            put_all(instances, "__pydantic_extra__", repeat(None))
            put_all(instances, "__pydantic_private__", repeat(None))
        return instances

    def put(self, instance: Any, name: str, item: Any) -> None:
        """Set an attribute without validation, even in a frozen instance."""
        if self.parsed.kind == "struct":
            sys.modules["msgspec"].structs.force_setattr(instance, name, item)
        elif not self.is_model:
            object.__setattr__(instance, name, item)
        elif name in self._private:
            instance.__pydantic_private__[name] = item
        elif self.parsed.is_open and name not in self.kind.model_fields and not name.startswith("_"):
            instance.__pydantic_extra__[name] = item
        else:
            vars(instance)[name] = item

    def lose(self, instance: Any, names: Iterable[str]) -> None:
        """Make reading these hidden attributes raise an error."""
        for name in names:
            _hidden.guard(self.kind, name)
            self.put(instance, name, _hidden.Lost)

    def construct(self, visible: dict[str, Any]) -> Any:
        """What the class makes of these fields; None if it rejects them."""
        # Validators and hooks can run any code, and may change their input in place.
        with contextlib.suppress(Exception):
            if self.is_model:
                given = visible["root"] if self.parsed.root is not None else visible
                return self.validate(copy.deepcopy(given))
            fields = (it for it in self.fields.values() if not it.is_ignored and it.attribute in visible)
            arguments = {it.argument or it.attribute: visible[it.attribute] for it in fields}
            if self.parsed.kind == "struct":
                arguments = visible
            return self.kind(**(copy.deepcopy(arguments) if self._hooks else arguments))
        with contextlib.suppress(Exception):
            return self.kind.model_construct(**copy.deepcopy(visible))
        return None

    @cached_property
    def validate(self) -> Any:
        """Creates a model from its fields or its dump."""
        return _validators.by_name(self.kind.model_validate)


def is_same(value: Any, other: Any) -> bool:
    """Whether two values have one class and are equal. False if they can't be compared."""
    try:
        if value is other or type(value) is not type(other):
            return value is other
        if hasattr(value, "__array_interface__"):
            return bool(value.dtype == other.dtype and sys.modules["numpy"].array_equal(value, other))
        return bool(value == other)
    except Exception:
        return False


def _exclusion(field: Field) -> Callable[[Any], bool] | None:
    """The test with which pydantic leaves a field's value out of a dump."""
    for info in (field.info, *getattr(field.type.hint, "__metadata__", ())):
        if getattr(info, "exclude", None) is True:
            return lambda _: True
        if callable(test := getattr(info, "exclude_if", None)):
            return lambda value: value is _hidden.Lost or test(value)
    return None


def _is_compared_by_identity(kind: Any) -> bool:
    return kind.__eq__ is object.__eq__


def _read_all(value: Any, names: Iterable[str]) -> dict[str, Any]:
    return {name: item for name in names if (item := _hidden.read(value, name, _MISSING)) is not _MISSING}
