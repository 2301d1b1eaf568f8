"""Lets pydantic serialize its models. pydantic is not imported here, because a model exists only if it is."""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextvars import ContextVar
from types import GenericAlias
from typing import Any, Final, Literal, TypeVar

T = TypeVar("T")

# What a model has at any depth:
# - `strict`, `closed`: it refuses values of other types, or unknown keys.
# - `code`: validators, which can change their input.
# - `binary`: a field that can have bytes or an array.
# - `arbitrary`: a field of a class that pydantic doesn't know, such as a table.
# - `encoded`: a field such as `Base64Bytes`.
# - `own_json`: its JSON differs from what `python_form` becomes, apart from aliases.
Trait = Literal["strict", "closed", "code", "binary", "arbitrary", "encoded", "own_json"]

_SEQUENCES: Final = (list, tuple, set, frozenset, deque)
_SCALARS: Final = frozenset((type(None), bool, int, float, str))
_SDKS: Final = frozenset(("anthropic", "langchain_core", "openai", "pydantic_ai"))
_JSON_SETTINGS: Final = ("ser_json_bytes", "ser_json_temporal", "serialize_by_alias")


# Whether `python_form` makes text of fields such as `Base64Bytes`. See `with_text`.
_as_text: Final = ContextVar("snakepit_encoded_as_text", default=False)


@functools.lru_cache(maxsize=4096)
def traits(owner: Any) -> frozenset[Trait]:
    """What the core schema of a class or `TypeAdapter` says."""
    return frozenset(trait for node, _ in _nodes(owner) for trait in _own_traits(node))


@functools.lru_cache(maxsize=4096)
def _encoded_keys(owner: Any) -> frozenset[str | None]:
    """The names and aliases of the fields with an encoder, at any depth. None is for one outside a field."""
    encoded = (keys for node, keys in _nodes(owner) if "encoded" in _own_traits(node))
    return frozenset(key for keys in encoded for key in keys)


def _nodes(owner: Any) -> Iterator[tuple[dict[str, Any], tuple[str | None, ...]]]:
    """The parts of a core schema, each with the keys of the field that it belongs to."""
    schema = getattr(owner, "__pydantic_core_schema__", None) or getattr(owner, "core_schema", {})
    waiting: list[tuple[Any, Any, tuple[str | None, ...]]] = [(None, dict(schema), (None,))]
    seen: set[Any] = set()
    while waiting:
        place, node, keys = waiting.pop()
        if (id(node), keys) in seen or not isinstance(node, (dict, list, tuple)):
            continue
        seen.add((id(node), keys))
        parts: Any = node.items() if isinstance(node, dict) else enumerate(node)
        if isinstance(node, dict) and isinstance(node.get("type"), str):
            if node["type"].endswith("-field"):
                names = map(node.get, ("name", "property_name", "alias", "serialization_alias"))
                keys = tuple(name for name in (place, *names) if isinstance(name, str))
            yield node, keys
            parts = [(key, part) for key, part in parts if key not in ("default", "metadata")]
        waiting += [(key, part, keys) for key, part in parts]


def _own_traits(node: dict[str, Any]) -> Iterator[Trait]:
    kind, config, function = node["type"], node.get("config") or {}, node.get("function")
    extra = node.get("extra_behavior") or config.get("extra_fields_behavior")
    is_foreign = not (getattr(function, "__module__", None) or "").startswith("pydantic")
    is_for_json = callable(function) and is_foreign and node.get("when_used", "").startswith("json")
    has: dict[Trait, Any] = {
        "strict": node.get("strict") or config.get("strict"),
        "closed": extra == "forbid",
        "code": kind.startswith("function") or node.get("custom_init") or node.get("post_init"),
        "binary": kind in ("bytes", "any", "is-instance", "function-plain") or extra == "allow",
        "arbitrary": kind == "is-instance",
        "encoded": is_encoder(getattr(function, "__self__", None)),
        "own_json": is_for_json or kind == "timedelta" or any(map(config.get, _JSON_SETTINGS)),
    }
    return (trait for trait, is_so in has.items() if is_so)


def is_encoder(item: object) -> bool:
    """Whether an object inside `Annotated` is that of `Base64Bytes` or a similar type."""
    module = sys.modules.get("pydantic.types")
    return module is not None and isinstance(item, module.EncodedBytes)


def with_text(encode: Callable[[Any], T], value: Any) -> T:
    """Encode a value with text for fields such as `Base64Bytes`. HTTP would encode their bytes again."""
    token = _as_text.set(True)
    try:
        return encode(value)
    finally:
        _as_text.reset(token)


def python_forms(models: Sequence[Any]) -> list[Any] | None:
    """A faster `python_form` for many instances of one class. None if the class needs more than a dump."""
    kind: Any = type(models[0])
    is_usual = kind.model_dump.__module__ == "pydantic.main" and not is_api_model(kind)
    if not is_usual or "encoded" in traits(kind) or isinstance(models[0], Collection):
        return None
    forms: list[Any] = list_adapter(kind).dump_python(list(models))
    return forms


def python_form(model: Any) -> Any:
    """The result of `model_dump`, or the fields that a provider's SDK would send."""
    kind = model.__class__
    if _is_from_provider(kind):
        return api_form(model)
    dumped = model.model_dump()
    if is_api_model(kind):
        dumped = _without_unset_nulls(dumped, model)
    has_text = _as_text.get() and "encoded" in traits(kind)
    return _with_leaves(kind, dumped, model, lambda leaf: leaf) if has_text else dumped


def is_from_sdk(kind: type) -> bool:
    """Whether a class belongs to the SDK of a model provider or an agent framework."""
    return kind.__module__.partition(".")[0] in _SDKS


@functools.lru_cache(maxsize=1024)
def _is_from_provider(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in ("openai", "anthropic")


@functools.lru_cache(maxsize=1024)
def is_api_model(kind: type) -> bool:
    """Whether a class is a model of a provider's SDK, or extends one."""
    return hasattr(kind, "__pydantic_root_model__") and any(map(_is_from_provider, kind.__mro__))


def _without_unset_nulls(dumped: Any, value: Any) -> Any:
    """The dump of a value without the nulls that `api_form` omits. A subclass's own fields all stay."""
    if isinstance(dumped, list) and isinstance(value, list) and len(dumped) == len(value):
        return list(map(_without_unset_nulls, dumped, value))
    if isinstance(dumped, dict) and isinstance(value, dict):
        return {key: _without_unset_nulls(item, value.get(key)) for key, item in dumped.items()}
    if not isinstance(dumped, dict) or not is_api_model(value.__class__):
        return dumped
    base: Any = next(filter(_is_from_provider, type(value).__mro__))
    sent = api_form(value)
    unset = {name for name, field in base.model_fields.items() if (field.alias or name) not in sent}
    kept = {key: item for key, item in dumped.items() if item is not None or key not in unset}
    return _without_unset_nulls(kept, vars(value))


def api_form(model: Any) -> dict[str, Any]:
    """Providers reject nulls for fields that they never sent, so their SDKs leave these out of requests."""
    sent = model.model_fields_set.difference(getattr(model, "__api_exclude__", ()))
    form = {
        field.alias or name: item
        for name, field in type(model).model_fields.items()
        if (item := getattr(model, name, None)) is not None or name in sent or field.is_required()
    }
    return form | (model.model_extra or {})


def json_form(kind: Any, model: Any, fallback: Callable[[Any], Any]) -> Any:
    """The JSON of an instance as its base class `kind` describes it, but with bytes and arrays as they are.

    `fallback` converts the objects that pydantic does not know.
    """
    # pydantic's warnings quote values.
    dump = functools.partial(kind.__pydantic_serializer__.to_python, model, by_alias=True, warnings=False)
    fields = _attributes(model) if "binary" in traits(kind) else {}
    binary = {name for name, item in fields.items() if next(_binaries(item), None) is not None}
    if not binary:
        return dump(mode="json", fallback=fallback)
    convert = functools.partial(sys.modules["pydantic_core"].to_jsonable_python, fallback=fallback)
    dumped = _with_leaves(kind, dump(), model, convert)
    if getattr(kind, "__pydantic_root_model__", False) or kind.__pydantic_decorators__.model_serializers:
        return dumped
    # The other fields can have serializers that apply only to JSON.
    return dumped | dump(
        mode="json", fallback=fallback, exclude=binary | set(kind.__pydantic_decorators__.computed_fields)
    )


def json_forms(kind: Any, models: list[Any], fallback: Callable[[Any], Any]) -> list[Any] | None:
    """A faster `json_form` for many instances. None if they can have bytes, arrays or tables."""
    if "binary" in traits(kind):
        return None
    dump = list_adapter(kind).dump_python
    forms: list[Any] = dump(models, mode="json", by_alias=True, warnings=False, fallback=fallback)
    return forms


@functools.lru_cache(maxsize=1024)
def list_adapter(kind: Any) -> Any:
    """The `TypeAdapter` for a list of these models."""
    return sys.modules["pydantic"].TypeAdapter(GenericAlias(list, kind))


def _attributes(value: Any) -> dict[str, Any]:
    """The fields of a model or dataclass, unless it has its own encoding for bytes."""
    kind = type(value)
    if hasattr(kind, "__pydantic_root_model__"):
        has_encoding = kind.model_config.get("ser_json_bytes", "utf8") != "utf8"
        return {} if has_encoding else {**vars(value), **(value.__pydantic_extra__ or {})}
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    return {field.name: getattr(value, field.name, None) for field in fields}


def _is_binary(value: object) -> bool:
    return isinstance(value, (bytes, bytearray)) or type(value).__name__ in ("ndarray", "Tensor")


def _binaries(value: Any) -> Iterator[Any]:
    """The bytes and arrays in a value."""
    if _is_binary(value):
        yield value
    elif type(value) not in _SCALARS:
        is_map = isinstance(value, dict)
        items = value if isinstance(value, _SEQUENCES) else (value if is_map else _attributes(value)).values()
        for item in items:
            if type(item) not in _SCALARS:
                yield from _binaries(item)


def _with_leaves(kind: Any, dumped: Any, model: Any, convert: Callable[[Any], Any]) -> Any:
    """A dump with converted leaves. The bytes that an encoder has made become text."""
    held, keys = set(map(id, _binaries(model))), _encoded_keys(kind)

    def visit(value: Any, is_encoded: bool) -> Any:
        if type(value) in _SCALARS:
            return value
        if isinstance(value, dict):
            return {key: visit(item, is_encoded or key in keys) for key, item in value.items()}
        if isinstance(value, (list, tuple, deque)):
            return [visit(item, is_encoded) for item in value]
        if isinstance(value, (set, frozenset)) and any(map(_is_binary, value)):
            return {visit(item, is_encoded) for item in value}
        if is_encoded and isinstance(value, bytes) and id(value) not in held and value.isascii():
            return value.decode()
        return value if _is_binary(value) else convert(value)

    return visit(dumped, None in keys)
