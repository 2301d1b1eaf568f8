"""Parameters that are described with pydantic's `Field`, as their default or inside `Annotated`.

pydantic is not imported here, because these objects can only exist if it is imported.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from snakepit._values._misfit import MisfitError

logger: Final = logging.getLogger("snakepit.worker")

# The packages whose objects inside `Annotated` can limit or convert a value.
_CHECKING: Final = frozenset({"pydantic", "annotated_types"})


@dataclass(frozen=True, slots=True)
class FieldReader:
    """Converts an argument whose default is in a `Field`. Python does not know this default."""

    convert: Callable[[Any], Any] | None
    field: Any

    def __call__(self, value: Any) -> Any:
        """Convert a value. Raises MisfitError."""
        return value if self.convert is None else self.convert(value)

    def default(self) -> Any:
        """The value if the caller gives none. Raises MisfitError if the argument is required."""
        if self.field.is_required():
            raise MisfitError("is missing")
        return self.field.get_default(call_default_factory=True)


def field_with_default(default: Any, hint: Any) -> Any:
    """The `Field` that states whether a parameter is required; None if Python's default does."""
    if default is not inspect.Parameter.empty:
        return default if is_field(default) else None
    fields = filter(is_field, getattr(hint, "__metadata__", ()))
    return next((field for field in fields if not field.is_required()), None)


def description_of(hint: Any) -> str:
    """The description inside `Annotated`: a text, or an object that has one, such as `Field`."""
    for item in reversed(getattr(hint, "__metadata__", ())):
        for text in (item, getattr(item, "description", None), getattr(item, "documentation", None)):
            if isinstance(text, str):
                return text
    return ""


def checking_adapter(hint: Any) -> Any:
    """A `TypeAdapter` of pydantic for an `Annotated` with limits; None without limits that it can check."""
    if not any(map(_checks, hint.__metadata__)):
        return None
    try:
        return _adapter(hint)
    except Exception as error:
        # Other limits have no meaning for the type. In Python, the tool works without them.
        for pattern in (pattern for item in hint.__metadata__ for pattern in _patterns(item)):
            logger.warning("the pattern %r is not checked: %s", pattern, error)
        return None


def has_pattern(metadata: Iterable[Any]) -> bool:
    """Whether the objects inside an `Annotated` have a pattern that pydantic matches."""
    return any(_checks(item) and _patterns(item) for item in metadata)


def _adapter(hint: Any) -> Any:
    make = sys.modules["pydantic"].TypeAdapter
    try:
        return make(hint)
    except Exception:
        # The engine of pydantic lacks look-arounds and references to groups.
        return make(hint, config={"regex_engine": "python-re"})


def _patterns(item: Any) -> list[Any]:
    limits = item.metadata if is_field(item) else [item]
    return [limit.pattern for limit in limits if getattr(limit, "pattern", None) is not None]


def is_field(item: object) -> bool:
    """Whether an object is the result of `Field`."""
    fields = sys.modules.get("pydantic.fields")
    return fields is not None and isinstance(item, fields.FieldInfo)


def _checks(item: Any) -> bool:
    if is_field(item):
        return bool(item.metadata or item.discriminator)
    return type(item).__module__.partition(".")[0] in _CHECKING
