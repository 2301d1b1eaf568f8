"""Tells the node which keys name the same field, so that it can tell which versions of a tool keep a key."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from snakepit._tools._types import Field

# node/daemon/src/runner/dropped_fields.rs reads it from the tool's metadata.
KEY: Final = "snakepit.field_aliases"


def metadata(parameters: Iterable[Field]) -> dict[str, str]:
    """The names of each pydantic field that has several. A schema shows only one of them."""
    types = (one for parameter in parameters for one in parameter.type.within())
    fields = (field for one in types if one.is_pydantic for field in one.fields)
    aliased = sorted({names for names in map(_names, fields) if len(names) > 1})
    return {KEY: json.dumps(aliased, separators=(",", ":"))} if aliased else {}


def _names(field: Field) -> tuple[str, ...]:
    """The keys from which pydantic reads a field. An `AliasPath` counts as its first key."""
    alias = getattr(field.info, "validation_alias", None)
    choices = getattr(alias, "choices", [alias])
    keys = (getattr(choice, "path", [choice])[0] for choice in choices)
    return tuple(sorted({field.name, *(key for key in keys if isinstance(key, str))}))
