"""Converts objects of Python types that JSON does not have to simpler values, their forms.

Used for arguments, results and chunks of tools, and for variables. docs/reference/values.md has the table for
users. `_library_forms` knows types outside the standard library. `_readers` converts in the other
direction, if a tool's parameter is annotated with the type.
"""

from __future__ import annotations

import dataclasses
import functools
import operator
import os
from collections.abc import Mapping, Sequence, Set, ValuesView
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from itertools import repeat
from typing import Any, Final
from uuid import UUID

from snakepit._running import has_safe_defaults
from snakepit._values import _library_forms
from snakepit._values._misfit import MisfitError, name_of
from snakepit._values._models import is_from_sdk, python_forms

__all__ = ["TEXT_FORMS", "MisfitError", "form", "forms_of", "has_form", "name_of"]

_TEXTS: Final = (Decimal, UUID, IPv4Address, IPv6Address)
# Models and tables have many of these, and the checks for abstract classes are slow.
TEXT_FORMS: Final[dict[type, Any]] = {
    datetime: datetime.isoformat,
    date: date.isoformat,
    Decimal: str,
    UUID: str,
}
_OTHERS: Final = (Enum, os.PathLike, timedelta, set, frozenset, Mapping, Sequence, Set, ValuesView)


def form(value: Any) -> Any:
    """Convert an object to a value of a simpler type, which may need another conversion.

    Raises MisfitError if this is not possible.
    """
    kind: Any = type(value)
    if (write := TEXT_FORMS.get(kind)) is not None:
        return write(value)
    if isinstance(value, Enum):
        return value.value
    if _is_plain_model(kind):
        return _library_forms.form(value)
    if (names := _data_fields(kind, has_safe_defaults())) is not None:
        return {name: getattr(value, name) for name in names}
    if isinstance(value, _TEXTS):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, (set, frozenset)):
        return _sorted(value)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, (Sequence, Set, ValuesView)):
        return list(value)
    return _library_forms.form(value)


def forms_of(values: Sequence[Any]) -> list[Any] | None:
    """A faster `form` for many instances of one model or data class. None for other classes."""
    kind: Any = type(values[0])
    if hasattr(kind, "__pydantic_root_model__"):
        return python_forms(values)
    if not (names := _data_fields(kind, has_safe_defaults())):
        return None
    columns = [map(operator.attrgetter(name), values) for name in names]
    return list(map(dict, map(zip, repeat(names), zip(*columns, strict=True))))


@functools.lru_cache(maxsize=1024)
def _data_fields(kind: type, excludes: bool) -> list[str] | None:
    """The fields in a data class's form. The step keys of earlier jobs include those that pydantic hides."""
    if not dataclasses.is_dataclass(kind) or issubclass(kind, (type, *_TEXTS, *_OTHERS)):
        return None
    declared = getattr(kind, "__pydantic_fields__", {}) if excludes and not is_from_sdk(kind) else {}
    names = (field.name for field in dataclasses.fields(kind))
    return [name for name in names if name not in declared or not declared[name].exclude]


def has_form(kind: type) -> bool:
    """Whether instances of a class have a form, apart from their content."""
    known = (*_TEXTS, *_OTHERS)
    return issubclass(kind, known) or dataclasses.is_dataclass(kind) or _library_forms.has_form(kind)


@functools.lru_cache(maxsize=1024)
def _is_plain_model(kind: type) -> bool:
    """Lists of models are common, and the checks for abstract classes are slow."""
    return hasattr(kind, "__pydantic_root_model__") and not issubclass(kind, _OTHERS)


def _sorted(items: set[Any] | frozenset[Any]) -> list[Any]:
    """Sort a set, so that equal sets give equal lists in every process."""
    try:
        return sorted(items)
    except TypeError:
        return sorted(items, key=repr)
