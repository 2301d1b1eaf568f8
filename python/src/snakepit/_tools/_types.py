"""Parses annotations. Readers, results and schemas all work on the `Type` that this module makes."""

from __future__ import annotations

import collections
import dataclasses
import inspect
import itertools
import types
import typing
from collections import abc
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Literal

from snakepit._tools import _mcp_context, _pydantic_fields
from snakepit._tools._annotations import annotations_of
from snakepit._tools._callables import parameters_of
from snakepit._tools._tool import hints_of

# `unknown` is what is no class, such as a type variable. A `record` is a dataclass, a class of attrs, a named
# tuple or a TypedDict. A `model` belongs to pydantic, and a `struct` to msgspec. A `tuple` has a fixed
# length.
Kind = Literal[
    "any", "unknown", "annotated", "alias", "union", "literal",
    "list", "tuple", "map", "record", "model", "struct", "array", "class",
]  # fmt: skip

NO_DEFAULT: Final = inspect.Parameter.empty
# A default that a function creates. It can be different in each call.
COMPUTED: Final = object()

# For each annotation, the class that is created.
_LISTS: Final[dict[Any, Any]] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, collections.deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_MAPS: Final[dict[Any, Any]] = {
    **{kind: kind for kind in (dict, collections.OrderedDict, collections.Counter, collections.defaultdict)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}
# The worker awaits or iterates these. Their `args` describe what the caller gets.
_DEFERRED: Final = (
    *(abc.Iterator, abc.Generator, abc.AsyncIterable, abc.AsyncIterator, abc.AsyncGenerator),
    *(abc.Awaitable, abc.Coroutine),
)
# They say nothing about the values of their type.
_QUALIFIERS: Final = ("Required", "NotRequired", "ReadOnly", "Final")
# A generic class can contain ever larger variants of itself. Further ones lose their arguments.
_VARIANTS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class Field:
    """A parameter of a function, or a field of a class. Without a default, it is required."""

    # Its key in JSON.
    name: str
    type: Type
    # The same type as its class declares it, with type variables.
    declared: Type
    default: Any = NO_DEFAULT
    description: str = ""
    # Its name in instances and in the constructor.
    attribute: str = ""
    argument: str = ""
    # The constructor does not take a field that `is_ignored`.
    is_ignored: bool = False
    is_sent: bool = True
    # Its `Field` of pydantic, if that has the default.
    info: Any = None
    # For a field of a class: `type` with the limits of such a default.
    described: Type | None = None

    @property
    def keys(self) -> set[str]:
        """Its name, and its aliases in pydantic."""
        aliases = (getattr(self.info, name, None) for name in ("validation_alias", "serialization_alias"))
        return {self.name, *(alias for alias in aliases if isinstance(alias, str))}


@dataclass(eq=False)
class Type:
    """An annotation. Its fields are parsed at first use, because a class can contain itself."""

    hint: Any
    kind: Kind
    # The annotation without its brackets, and what it has in them.
    origin: Any
    inner: tuple[Any, ...]
    # The members of a union, the items of a container, or the type inside `Annotated`.
    args: tuple[Type, ...]
    _parser: Parser

    @cached_property
    def cls(self) -> Any:
        """The class of its values."""
        if self.kind in ("list", "map"):
            return (_LISTS if self.kind == "list" else _MAPS)[self.origin]
        return dict if self.is_typed_dict else self.origin

    @cached_property
    def name(self) -> str:
        """The package and the name of its class, such as `numpy.ndarray`."""
        return _name(self.origin) if isinstance(self.origin, type) else ""

    @property
    def is_typed_dict(self) -> bool:
        """Whether it is a TypedDict, also of typing_extensions."""
        return self.kind == "record" and issubclass(self.origin, dict) and hasattr(self.origin, "__total__")

    @property
    def is_named_tuple(self) -> bool:
        """Whether it is a named tuple."""
        return self.kind == "record" and issubclass(self.origin, tuple)

    @cached_property
    def is_pydantic(self) -> bool:
        """Whether it is a model or dataclass of pydantic."""
        return self.kind in ("model", "record") and hasattr(self.origin, "__pydantic_validator__")

    @property
    def is_open(self) -> bool:
        """Whether it is a model that keeps further fields."""
        return self.kind == "model" and self.origin.model_config.get("extra") == "allow"

    @cached_property
    def root(self) -> Type | None:
        """The type of the value of a `RootModel`."""
        return self.fields[0].type if self.kind == "model" and self.origin.__pydantic_root_model__ else None

    @cached_property
    def computed(self) -> set[str]:
        """The names and aliases of its computed fields. pydantic writes them, but does not read them."""
        found = self.origin.__pydantic_decorators__.computed_fields if self.is_pydantic else {}
        return {key for name, field in found.items() for key in (name, field.info.alias or name)}

    def target(self, *, declared: bool = False) -> Type:
        """The type that an alias stands for. If `declared`, it keeps its type variables."""
        return self._targets[declared]

    @cached_property
    def _targets(self) -> tuple[Type, Type]:
        if self.args:
            return self.args[0], self.args[0]
        try:
            value = self.origin.__value__
        except NameError:
            value = self.origin.__name__
        return self._parser.parse(_filled(value, _variables(self.origin, self.inner))), self._parser.parse(
            value
        )

    @cached_property
    def plain(self) -> Type:
        """The type without aliases and `Annotated`."""
        return self.target().plain if self.kind in ("annotated", "alias") else self

    @cached_property
    def choices(self) -> list[Type]:
        """The plain members of a union, or else the one plain type."""
        plain = self.plain
        return [one for arg in plain.args for one in arg.choices] if plain.kind == "union" else [plain]

    @cached_property
    def fields(self) -> list[Field]:
        """The fields of a record, a model or a struct."""
        if self.kind == "model":
            infos = self.origin.model_fields.items()
            parsed = ((name, self._parser.parse(info.annotation), info) for name, info in infos)
            return [
                Field(name, t, t, attribute=name, is_sent=not info.exclude, info=info)
                for name, t, info in parsed
            ]
        if self.kind not in ("record", "struct"):
            return []
        try:
            hints, filled = hints_of(self.origin, extras=True), _field_hints(self.origin, self.inner)
        except Exception:
            # Annotations can run any code, and the tool works without them.
            keys = [
                *getattr(self.origin, "__required_keys__", ()),
                *getattr(self.origin, "__optional_keys__", ()),
            ]
            hints, filled = dict.fromkeys(sorted(keys), Any), {}
        infos = getattr(self.origin, "__pydantic_fields__", {})
        fields = []
        for name, default, details in _list_fields(self, hints):
            attribute = details.get("attribute", name)
            declared = details.pop("hint", None) or hints.get(attribute, Any)
            own, whole = self._parser.parse(declared), filled.get(attribute, declared)
            field = self._parser.field(name, whole, default)
            details |= {"described": field.declared, "declared": own}
            details["type"] = self._parser.parse(whole) if whole != declared else own
            if name in infos:
                details |= {"info": infos[name], "is_sent": not infos[name].exclude}
            fields.append(dataclasses.replace(field, **{"attribute": name, "argument": name, **details}))
        return fields

    @cached_property
    def sent(self) -> dict[str, Type] | None:
        """The types of the fields that are sent; None if this is no class with fields."""
        has_fields = self.kind in ("record", "model", "struct")
        return {field.name: field.type for field in self.fields if field.is_sent} if has_fields else None

    @cached_property
    def by_key(self) -> dict[str, Field]:
        """Its fields by their names and aliases."""
        return {key: field for field in self.fields for key in field.keys}

    @cached_property
    def sent_keys(self) -> set[str]:
        """All keys under which its fields can be sent."""
        return {key for key, field in self.by_key.items() if field.is_sent} | self.computed

    def at(self, key: int | str) -> Type:
        """The type of a part of a value in JSON. `key` is an index for a list, and text for a map."""
        if self.root is not None:
            return self.root.plain.at(key)
        if isinstance(key, str):
            return (
                self.args[1] if self.kind == "map" else self.by_key[key].type if key in self.by_key else ANY
            )
        items = [field.type for field in self.fields] if self.is_named_tuple else self.args
        if self.kind == "tuple" or self.is_named_tuple:
            return items[key] if key < len(items) else ANY
        return items[0] if self.kind == "list" else ANY

    def within(self, *, skipping: Kind | None = None) -> Iterator[Type]:
        """The type itself and all that it contains, except for what is inside one kind."""
        waiting, seen = [self], {self}
        while waiting:
            yield (one := waiting.pop())
            if one.kind not in (skipping, "unknown"):
                parts = [one.target()] if one.kind == "alias" else [*one.args, *(f.type for f in one.fields)]
                waiting += [part for part in parts if part not in seen]
                seen.update(parts)

    @cached_property
    def kinds(self) -> frozenset[Kind]:
        """The kinds of all types within it."""
        return frozenset(one.kind for one in self.within())

    @cached_property
    def classes(self) -> frozenset[Any]:
        """The classes that it names, at any depth."""
        return frozenset(one.origin for one in self.within() if isinstance(one.origin, type))

    @cached_property
    def field_names(self) -> frozenset[str]:
        """The names of the fields of all these classes."""
        return frozenset(field.attribute for one in self.within() for field in one.fields)


class Parser:
    """Makes only one `Type` for each class and alias, so that identity shows recursion."""

    def __init__(self) -> None:
        self._known: dict[Any, list[Type]] = {}

    def parse(self, hint: Any) -> Type:
        """The type of an annotation."""
        hint = type(None) if hint is None or hint is typing.NoReturn or hint is typing.Never else hint
        origin, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
        kind, parts = _classify(hint, origin, inner)
        if parts or kind not in ("alias", "record", "model", "struct"):
            return Type(hint, kind, origin, inner, tuple(map(self.parse, parts)), self)
        variants = self._known.setdefault(origin, [])
        inner = inner if len(variants) < _VARIANTS_MAX else ()
        found = next((variant for variant in variants if variant.inner == inner), None)
        if found is None:
            variants.append(found := Type(hint, kind, origin, inner, (), self))
        return found

    def field(self, name: str, hint: Any, default: Any) -> Field:
        """A parameter or field. Its default can be a `Field` of pydantic."""
        parsed = self.parse(typing.Annotated[hint, default] if _pydantic_fields.is_field(default) else hint)
        info = _pydantic_fields.field_with_default(default, parsed.hint)
        if info is None and default is not None and is_context(parsed):
            info = _mcp_context.ContextField()
        if info is not None:
            default = NO_DEFAULT if info.is_required() else COMPUTED if info.default_factory else info.default
        members = [arg for arg in parsed.args if parsed.kind == "union" and arg.hint is not type(None)]
        texts = [_pydantic_fields.description_of(one.hint) for one in (parsed, *members)]
        # In `Annotated[int, "How many"] | None`, the text of the member is that of the parameter.
        return Field(
            name, parsed, parsed, default, texts[0] or (texts[1] if len(texts) == 2 else ""), info=info
        )


class Signature:
    """The annotations of a tool."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        self.parameters = parameters_of(function)
        hints, parser = hints_of(function, extras=True), Parser()
        result = hints.pop("return", Any)
        self.result = parser.parse(function if isinstance(function, type) else result)
        # A decorator can hide parameters that are annotated.
        defaults = dict.fromkeys(hints, NO_DEFAULT) | {p.name: p.default for p in self.parameters.values()}
        self.fields = {name: parser.field(name, hints.get(name, Any), defaults[name]) for name in defaults}


def parse(hint: Any) -> Type:
    """The type of a single annotation."""
    return Parser().parse(hint)


def union_of(members: list[Type]) -> Type:
    """The union of some types; `Any` if there are none."""
    if len(members) < 2:
        return (*members, ANY)[0]
    return Type(tuple(member.hint for member in members), "union", typing.Union, (), tuple(members), Parser())


def is_context(parsed: Type) -> bool:
    """Whether a type is the `Context` of a library for MCP, also in a union."""
    return any(
        one.kind in ("class", "record", "model") and _mcp_context.is_context(one.origin)
        for one in parsed.choices
    )


def is_model(kind: Any) -> bool:
    """Whether this is a model class of pydantic."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_root_model__")


def _classify(hint: Any, origin: Any, inner: tuple[Any, ...]) -> tuple[Kind, tuple[Any, ...]]:
    """The kind of an annotation, and the annotations of its `args`."""
    if origin is Any or origin is object:
        return "any", ()
    if origin is typing.Annotated:
        return "annotated", inner[:1]
    if origin is typing.Union or origin is types.UnionType:
        return "union", inner
    if origin is typing.Literal:
        return "literal", ()
    if isinstance(origin, type):
        return _classify_class(origin, inner)
    if getattr(origin, "_name", "") in _QUALIFIERS:
        return "alias", inner or (Any,)
    if isinstance(origin, typing.NewType):
        return "alias", (origin.__supertype__,)
    if type(origin).__name__ == "TypeAliasType":
        return "alias", ()
    # Only a schema can use what is known about these.
    bound = hint.type if isinstance(hint, dataclasses.InitVar) else getattr(hint, "__bound__", None)
    return "unknown", () if bound is None else (bound,)


def _classify_class(kind: type, inner: tuple[Any, ...]) -> tuple[Kind, tuple[Any, ...]]:
    if kind is tuple and inner and ... not in inner:
        return "tuple", inner
    if kind in _LISTS:
        return "list", (*inner, Any)[:1]
    if kind in _MAPS:
        key, item, *_ = (*inner, Any, Any)
        return "map", (key, int if kind is collections.Counter else item)
    if is_model(kind):
        return "model", ()
    if isinstance(getattr(kind, "__struct_encode_fields__", None), tuple):
        return "struct", ()
    if (
        dataclasses.is_dataclass(kind)
        or isinstance(getattr(kind, "__attrs_attrs__", None), tuple)
        or (issubclass(kind, tuple) and hasattr(kind, "_fields"))
        or (issubclass(kind, dict) and hasattr(kind, "__required_keys__"))
    ):
        return "record", ()
    if kind in _DEFERRED:
        return "class", inner
    return "array" if _name(kind) in ("numpy.ndarray", "torch.Tensor") else "class", ()


def _name(kind: type) -> str:
    return f"{kind.__module__.partition('.')[0]}.{kind.__name__}"


def _list_fields(parsed: Type, hints: dict[str, Any]) -> Iterator[tuple[str, Any, dict[str, Any]]]:
    """The name and default of each field, and what else differs from an ordinary `Field`."""
    kind = parsed.origin
    if parsed.kind == "struct":
        config, defaults = kind.__struct_config__, kind.__struct_defaults__
        if config.tag is not None:
            yield config.tag_field, config.tag, {"hint": Literal[config.tag], "attribute": ""}
        required = len(kind.__struct_fields__) - len(defaults)
        for n, (name, attribute) in enumerate(
            zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True)
        ):
            is_required = n < required or repr(defaults[n - required]) == "NODEFAULT"
            yield name, NO_DEFAULT if is_required else COMPUTED, {"attribute": attribute}
    elif parsed.is_named_tuple:
        yield from ((name, kind._field_defaults.get(name, NO_DEFAULT), {}) for name in kind._fields)
    elif parsed.is_typed_dict:
        for name, hint in hints.items():
            yield name, NO_DEFAULT if _is_required_key(kind, name, hint) else COMPUTED, {}
    elif dataclasses.is_dataclass(kind):
        stored = {field.name for field in dataclasses.fields(kind)}
        for name, field in kind.__dataclass_fields__.items():
            if name in stored or isinstance(hints.get(name), dataclasses.InitVar):
                default = NO_DEFAULT if field.default is dataclasses.MISSING else field.default
                is_computed = field.default_factory is not dataclasses.MISSING or not field.init
                details = {"is_ignored": not field.init, "is_sent": name in stored}
                yield name, COMPUTED if is_computed else default, details
    else:
        for field in kind.__attrs_attrs__:
            default = NO_DEFAULT if repr(field.default) == "NOTHING" else field.default
            is_computed = hasattr(default, "takes_self") or not field.init
            # attrs removes the underscore of a private field from the name of its argument.
            argument = getattr(field, "alias", None) or field.name
            yield (
                field.name,
                COMPUTED if is_computed else default,
                {"is_ignored": not field.init, "argument": argument},
            )


def _is_required_key(kind: Any, name: str, hint: Any) -> bool:
    # If annotations are text, the class itself has not seen `Required` and `NotRequired`.
    if typing.get_origin(hint) is typing.Annotated:
        hint = typing.get_args(hint)[0]
    origin: Any = typing.get_origin(hint)
    return origin is typing.Required or (origin is not typing.NotRequired and name in kind.__required_keys__)


def _field_hints(kind: type, inner: tuple[Any, ...]) -> dict[str, Any]:
    """The annotations of a class and its bases, without type variables. Each base has its own variables."""
    variables, own = _variables(kind, inner), annotations_of(kind)
    found: dict[str, Any] = {}
    for base in reversed(vars(kind).get("__orig_bases__", kind.__bases__)):
        parent = typing.get_origin(base) or base
        if isinstance(parent, type) and _classify_class(parent, ())[0] in ("record", "struct"):
            found |= _field_hints(parent, typing.get_args(_filled(base, variables)))
    hints = hints_of(kind, extras=True)
    return found | {name: _filled(hint, variables) for name, hint in hints.items() if name in own}


def _variables(kind: Any, inner: tuple[Any, ...]) -> dict[Any, Any]:
    """The types that the variables of a generic class or alias stand for."""
    return dict(zip(getattr(kind, "__parameters__", ()), inner or itertools.repeat(Any), strict=False))


def _filled(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """An annotation with types in place of its type variables."""
    if isinstance(hint, typing.TypeVar):
        return variables.get(hint, hint)
    free = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) else ()
    try:
        return hint[tuple(variables.get(variable, variable) for variable in free)] if free else hint
    except TypeError:
        return hint  # A `ParamSpec` takes no type.


ANY: Final = parse(Any)
