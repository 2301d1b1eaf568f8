"""The schemas that pydantic and msgspec make for the types that they validate.

No library is imported here, because its types can only exist if it is imported.
"""

from __future__ import annotations

import functools
import importlib
import math
import sys
from collections.abc import Callable
from enum import Flag
from typing import Any, Final

from snakepit._tools._schemas.keywords import Schema, as_base64, with_default

# Keywords whose values are a schema, a list of schemas, and a map of schemas.
_ONE: Final = ("items", "additionalProperties", "propertyNames", "contains", "not", "contentSchema")
_LISTS: Final = ("anyOf", "oneOf", "allOf", "prefixItems")
_MAPS: Final = ("properties", "patternProperties")
# Only classes keep a title. A discriminator refers to definitions that are gone once they are inserted.
_DROPPED: Final = ("title", "discriminator", "$defs", "$ref")
# The methods of pydantic's generator that describe the fields of a class.
_FIELDS_METHODS: Final = ("model_fields_schema", "dataclass_args_schema", "typed_dict_schema")
# The keyword that tells the name of a class from other titles.
_CLASS: Final = "x-snakepit-class"


def schema_of(hint: Any, *, is_check: bool = False, **options: Any) -> Schema | None:
    """The schema that a library makes for a type, with references; None if no library validates the type.

    With `is_check`, it also allows what the Python client sends.
    The options are those of pydantic's `json_schema`.
    """
    if isinstance(getattr(hint, "__struct_encode_fields__", None), tuple):
        schema = dict(sys.modules["msgspec"].json.schema(hint, schema_hook=lambda _: {}))
        for name, definition in schema.get("$defs", {}).items():
            definition[_CLASS] = definition.get("title", name)
        return schema
    # The objects inside `Annotated` can change which input is valid, as in `Base64Bytes`.
    parts = getattr(hint, "__metadata__", (hint,))
    hooks = ("__pydantic_validator__", "__get_pydantic_core_schema__", "__get_pydantic_json_schema__")
    if "pydantic" not in sys.modules or not any(hasattr(part, hook) for part in parts for hook in hooks):
        return None
    try:
        generator = _check_generator() if is_check else _generator()
        adapter = sys.modules["pydantic"].TypeAdapter(hint)
        return dict(adapter.json_schema(schema_generator=generator, **{"by_alias": not is_check, **options}))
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


@functools.cache
def _check_generator() -> type:
    """A generator that allows a model's `model_dump()` as well as its input.

    It leaves required keys, unknown keys and patterns to pydantic, which validates the value afterwards.
    """
    base: Any = _generator()

    def generate_inner(generator: Any, core: Any) -> Schema:
        if _has_own_dump(core):
            core = {"type": "any", **({"ref": core["ref"]} if "ref" in core else {})}
        try:
            return _relaxed(core, base.generate_inner(generator, core))
        except sys.modules["pydantic_core"].PydanticOmit:
            # `SkipJsonSchema` hides a type whose values are still valid.
            return {}

    def fields_schema(method: str) -> Callable[[Any, Any], Schema]:
        return lambda generator, core: _with_aliases(core, getattr(base, method)(generator, core))

    def class_schema(method: str) -> Callable[[Any, Any], Schema]:
        return lambda generator, core: _opened(getattr(base, method)(generator, core))

    members = {
        "generate_inner": generate_inner,
        **{name: fields_schema(name) for name in _FIELDS_METHODS},
        **{name: class_schema(name) for name in ("model_schema", "dataclass_schema")},
    }
    return type("CheckGenerator", (base,), members)


def _has_own_dump(core: Any) -> bool:
    """Whether the user's code decides what `model_dump()` makes of a value."""
    serializer = core.get("serialization", {})
    is_used = not serializer.get("when_used", "").startswith("json")
    functions = [
        serializer.get("function") if is_used else None,
        getattr(core.get("cls"), "model_dump", None),
    ]
    modules = (getattr(function, "__module__", None) or "" for function in functions if function is not None)
    return any(module.partition(".")[0] != "pydantic" for module in modules)


def _relaxed(core: Any, schema: Schema) -> Schema:
    if core["type"] == "decimal":
        return {"type": ["number", "string"]}
    # Flags combine, and `_missing_` makes members, so only the class knows its values.
    if core["type"] == "enum" and (issubclass(core["cls"], Flag) or core.get("missing")):
        return {}
    # A model's settings can ask for numbers in JSON, but `model_dump()` ignores them.
    if core["type"] in ("date", "datetime", "time", "timedelta") and schema.get("type") == "number":
        return {"type": ["number", "string"]}
    return {keyword: value for keyword, value in schema.items() if keyword != "pattern"}


def _with_aliases(core: Any, schema: Schema) -> Schema:
    """The schema of a class with each field under both its name and its aliases."""
    fields, by_name = core["fields"], schema.get("properties", {})
    properties = dict(by_name)
    for name, field in fields.items() if isinstance(fields, dict) else ((it["name"], it) for it in fields):
        alias = field.get("validation_alias")
        paths = alias if isinstance(alias, list) else [[alias]]
        # The first key of a longer path holds a container of the field.
        keys = [path[0] for path in paths if isinstance(path, list) and len(path) == 1 and path[0]]
        properties |= dict.fromkeys(keys, by_name[name]) if name in by_name else {}
    return _opened({**schema, "properties": properties, "required": []})


def _opened(schema: Schema) -> Schema:
    """The schema of a class that also allows computed fields."""
    return {**schema, "additionalProperties": True} if schema.get("additionalProperties") is False else schema
