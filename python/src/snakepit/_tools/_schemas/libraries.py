"""The schemas that pydantic and msgspec make for the types that they validate.

No library is imported here, because its types can only exist if it is imported.
"""

from __future__ import annotations

import functools
import importlib
import math
import sys
from collections.abc import Callable
from typing import Any, Final

from snakepit._tools._schemas.keywords import Schema, as_base64, with_default

# Keywords whose values are a schema, a list of schemas, and a map of schemas.
_ONE: Final = ("items", "additionalProperties", "propertyNames", "contains", "not", "contentSchema")
_LISTS: Final = ("anyOf", "oneOf", "allOf", "prefixItems")
_MAPS: Final = ("properties", "patternProperties")
# Only classes keep a title. A discriminator refers to definitions that are gone once they are inserted.
_DROPPED: Final = ("title", "discriminator", "$defs", "$ref")
# The keyword that tells the name of a class from other titles.
_CLASS: Final = "x-snakepit-class"


def schema_of(hint: Any) -> Schema | None:
    """The schema that a library makes for a type, with references; None if no library validates the type."""
    if isinstance(getattr(hint, "__struct_encode_fields__", None), tuple):
        schema = dict(sys.modules["msgspec"].json.schema(hint, schema_hook=lambda _: {}))
        for name, definition in schema.get("$defs", {}).items():
            definition[_CLASS] = definition.get("title", name)
        return schema
    # The objects inside `Annotated` can change which input is valid, as in `Base64Bytes`.
    parts = getattr(hint, "__metadata__", (hint,))
    hooks = ("__get_pydantic_core_schema__", "__get_pydantic_json_schema__")
    if "pydantic" not in sys.modules or not any(hasattr(part, hook) for part in parts for hook in hooks):
        return None
    try:
        return dict(sys.modules["pydantic"].TypeAdapter(hint).json_schema(schema_generator=_generator()))
    except Exception:
        # pydantic does not know the type, so it does not validate the argument either.
        return None


def rewrite(schema: Any, resolve: Callable[[str], Schema]) -> Any:
    """A schema of a library in our form. `resolve` returns what replaces the reference to a definition."""
    if not isinstance(schema, dict):
        return schema
    result = dict(resolve(schema["$ref"].rpartition("/")[2])) if "$ref" in schema else {}
    for keyword, value in schema.items():
        if keyword in _ONE:
            result[keyword] = rewrite(value, resolve)
        elif keyword in _LISTS:
            result[keyword] = [rewrite(member, resolve) for member in value]
        elif keyword in _MAPS:
            result[keyword] = {name: rewrite(member, resolve) for name, member in value.items()}
        elif keyword == _CLASS:
            result["title"] = value
        elif keyword == "default":
            result = with_default(result, value)
        # JSON cannot express an infinite limit.
        elif keyword not in _DROPPED and not (isinstance(value, float) and math.isinf(value)):
            result[keyword] = value
    # Some APIs of models refuse an array without a schema for `items`. That of a tuple has `maxItems`.
    if result.get("type") == "array" and ("items" not in result or "maxItems" in result):
        result["items"] = result.get("items") or {}
    return as_base64(result) if schema.get("format") == "binary" else result


@functools.cache
def _generator() -> type:
    """A generator of pydantic that allows any value for a field that it cannot describe, without warnings."""
    base = importlib.import_module("pydantic.json_schema").GenerateJsonSchema

    def naming(method: str) -> Callable[[Any, Any], Schema]:
        def describe(generator: Any, core: Any) -> Schema:
            name = {_CLASS: core["cls"].__name__} if "cls" in core else {}
            return {**getattr(base, method)(generator, core), **name}

        return describe

    members: dict[str, Any] = {
        **{
            name: naming(name)
            for name in ("model_schema", "dataclass_schema", "typed_dict_schema", "enum_schema")
        },
        "handle_invalid_for_json_schema": lambda *_: {},
        "emit_warning": lambda *_: None,
    }
    return type("Generator", (base,), members)
