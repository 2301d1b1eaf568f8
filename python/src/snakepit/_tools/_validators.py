"""Lets pydantic read its own types, also from the JSON that it has written."""

from __future__ import annotations

import copy
import functools
import inspect
import json
from collections.abc import Callable
from typing import Any

from snakepit._tools import _arrays, _table_readers
from snakepit._tools._conversion import Reader, checked, map_parts
from snakepit._tools._types import Type
from snakepit._values import _models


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
            return self._python(copy.deepcopy(value) if "code" in self.traits else value)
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
