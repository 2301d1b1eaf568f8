"""Lets pydantic read its own types, also from the JSON that it has written."""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
import json
from collections.abc import Callable
from typing import Any, Final

from snakepit._tools import _arrays, _table_readers
from snakepit._tools._conversion import Reader, checked, map_parts
from snakepit._tools._sameness import is_sent_as
from snakepit._tools._types import Type
from snakepit._values import _models

_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))


class Validator:
    """Reads a type with its model class or with a `TypeAdapter`.

    pydantic first gets the value as a Python object, as in FastAPI. Some models refuse all JSON in this way:
    strict ones, those with arrays or tables, and those that write other keys than they read. They get a
    second attempt.
    """

    def __init__(
        self, parsed: Type, owner: Any, make_array: Callable[[Type], Reader] | None, **options: Any
    ) -> None:
        """Without `make_array`, there is no second attempt."""
        is_model = isinstance(owner, type)
        self._type, self._owner = parsed, owner
        self._make_array, self._is_lax = make_array, options.get("strict") is False
        self._python = by_name(owner.model_validate if is_model else owner.validate_python, **options)
        self._json = "model_validate_json" if is_model else "validate_json"
        self.read = checked(parsed.args[0] if parsed.kind == "annotated" else parsed, self._validate)

    @functools.cached_property
    def traits(self) -> frozenset[_models.Trait]:
        """They are read at first use, because pydantic builds some models only then."""
        return _models.traits(self._owner)

    @property
    def _is_strict(self) -> bool:
        return "strict" in self.traits and not self._is_lax

    @functools.cached_property
    def _needs_retry(self) -> bool:
        if self._make_array is None:
            return False
        has_other_keys = any(
            _renamed(one) or (one.computed and "closed" in self.traits) for one in self._type.within()
        )
        return has_other_keys or self._is_strict or "array" in self._type.kinds

    @functools.cached_property
    def _has_tables(self) -> bool:
        return self._make_array is not None and _arrays.has_tables(self._type)

    def _validate(self, value: Any) -> Any:
        makes_tables = self._has_tables and not _table_readers.is_as_before()
        if not self._needs_retry and not makes_tables:
            return self._python(value)
        try:
            return self._python(_copied(value) if "code" in self.traits else value)
        except ValueError:
            if makes_tables:
                # This comes first, because the other conversions would drop a table's description.
                value = _arrays.at_tables(self._type, value, self._array)
            value = _arrays.at_arrays(self._type, as_input(self._type, value), self._array)
        if not self._is_strict:
            return self._python(value)
        try:
            text = json.dumps(value)
        except TypeError:
            # It has bytes or arrays, so neither of the strict modes can read it.
            return self._python(value, strict=False)
        return by_name(getattr(self._owner, self._json))(text)

    def _array(self, parsed: Type, items: Any, _: Any = None) -> Any:
        return items if self._make_array is None else self._make_array(parsed)(items)


class ListValidator:
    """Validates a list of models in one call, where that has the same result as a call for each item."""

    def __init__(self, item: Type, *, is_strict: bool) -> None:
        """With `is_strict`, the models must also have exactly the JSON that they were read from."""
        self._item, self._is_strict = item, is_strict

    @functools.cached_property
    def _adapter(self) -> Any:
        kind = self._item.origin
        methods = (kind.model_validate, kind.model_dump)
        # Validators can change their input, and only strict readers give them a copy.
        may_repeat = self._is_strict or "code" not in _models.traits(kind)
        if not may_repeat or any(method.__module__ != "pydantic.main" for method in methods):
            return None
        return _models.list_adapter(kind)

    @functools.cached_property
    def _validate(self) -> Callable[[Any], Any]:
        return by_name(self._adapter.validate_python, **({"strict": False} if self._is_strict else {}))

    @functools.cached_property
    def _has_other_keys(self) -> bool:
        return self._is_strict and writes_other_keys(self._item)

    def read(self, items: list[Any]) -> list[Any] | None:
        """The models, or None if the caller must read each item, which also words the error."""
        with contextlib.suppress(Exception):
            if self._adapter is not None:
                given = [as_input(self._item, item) for item in items] if self._has_other_keys else items
                has_code = "code" in _models.traits(self._item.origin)
                models: list[Any] = self._validate(_copied(given) if has_code else given)
                if not self._is_strict or self._is_json_of(models, items) or is_sent_as(models, items):
                    return models
        return None

    def _is_json_of(self, models: list[Any], items: list[Any]) -> bool:
        """Whether the items are the JSON of a pool with typed results, or of one without."""
        traits = _models.traits(self._item.origin)
        if "binary" in traits:
            return False
        dump = functools.partial(self._adapter.dump_python, models, mode="json", warnings=False)
        return dump(by_alias=True) == items or ("own_json" not in traits and _is_same(dump(), items))


def _is_same(dumped: Any, sent: Any) -> bool:
    """Whether pydantic's JSON equals ours, which has `+00:00` in place of `Z`."""
    if dumped == sent:
        return True
    if type(dumped) is dict and type(sent) is dict:
        return dumped.keys() == sent.keys() and all(map(_is_same, dumped.values(), map(sent.get, dumped)))
    if type(dumped) is list and type(sent) is list:
        return len(dumped) == len(sent) and all(map(_is_same, dumped, sent))
    return type(dumped) is str and dumped.endswith("Z") and f"{dumped[:-1]}+00:00" == sent


def _copied(value: Any) -> Any:
    """Like `copy.deepcopy`, but several times faster for JSON."""
    if type(value) in _SCALARS:
        return value
    if type(value) is dict:
        return {key: _copied(item) for key, item in value.items()}
    return list(map(_copied, value)) if type(value) is list else copy.deepcopy(value)


def by_name(validate: Callable[..., Any], **options: Any) -> Callable[..., Any]:
    """A validator of pydantic that also accepts field names if the model has aliases."""
    if "by_name" in inspect.signature(validate).parameters:
        options |= {"by_alias": True, "by_name": True}
    return functools.partial(validate, **options)


def writes_other_keys(parsed: Type) -> bool:
    """Whether `as_input` can change a value of this type."""
    return any(one.computed or _renamed(one) for one in parsed.within())


def as_input(parsed: Type, value: Any) -> Any:
    """The JSON of models without computed fields, and without aliases that are only for writing."""
    for choice in parsed.choices if isinstance(value, (dict, list)) else ():
        if choice.root is not None:
            value = as_input(choice.root, value)
            continue
        if choice.sent is not None and isinstance(value, dict):
            if not choice.is_open and not value.keys() <= choice.by_key.keys() | choice.computed:
                continue
            # In a union, the key of a computed field can belong to another member.
            is_whole = all(field.keys & value.keys() for field in choice.fields if field.is_sent)
            names, dropped = _renamed(choice), choice.computed if is_whole else ()
            value = {names.get(key, key): item for key, item in value.items() if key not in dropped}
        value = map_parts(value, lambda key, item: as_input(choice.at(key), item))  # noqa: B023
    return value


def _renamed(parsed: Type) -> dict[str, str]:
    """The names of fields by the aliases that pydantic writes, but does not read."""
    infos = [(field.name, field.info) for field in parsed.fields if field.info] if parsed.is_pydantic else []
    return {
        info.serialization_alias: name
        for name, info in infos
        if info.serialization_alias not in (None, info.validation_alias)
        and info.serialization_alias not in (parsed.sent or ())
    }
