"""Validates decoded arguments against their schemas, so that workers reject what nodes reject over HTTP.

Beyond the schema, a value may be a number as text, bytes in place of Base64, or an array in place of a list.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import math
import operator
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from snakepit._tools import _scalars
from snakepit._tools._schemas.builder import schema_to_check
from snakepit._tools._schemas.keywords import Schema
from snakepit._tools._types import Field
from snakepit._values._misfit import MisfitError

_Rule = Callable[[Any], None]

# For each type of a schema, its name in messages and the classes of its values.
_TYPES: Final[dict[str, tuple[str, set[type]]]] = {
    "null": ("null", {type(None)}),
    "boolean": ("true or false", {bool}),
    "integer": ("a whole number", {int}),
    "number": ("a number", {int, float}),
    "string": ("text", {str}),
    "bytes": ("bytes", {bytes}),
    "array": ("a list", {list}),
    "object": ("a map", {dict}),
}
_NAMES: Final = {kind: name for name, kinds in _TYPES.values() for kind in kinds}
_BOUNDS: Final = {
    "minimum": (operator.ge, "at least"),
    "maximum": (operator.le, "at most"),
    "exclusiveMinimum": (operator.gt, "greater than"),
    "exclusiveMaximum": (operator.lt, "less than"),
}
# The ends of the keywords that limit a length, and what they count.
_LENGTHS: Final = {"Length": (str, "characters"), "Items": (list, "items"), "Properties": (dict, "keys")}
# The keywords that are checked, and the classes of their values. Like nodes, we skip malformed ones, which
# come from options such as `Field(required=True)`.
_KEYWORDS: Final[dict[str, tuple[type, ...]]] = {
    **dict.fromkeys(("$ref", "contentEncoding", "format", "pattern"), (str,)),
    **dict.fromkeys(("allOf", "anyOf", "enum", "oneOf", "prefixItems", "required"), (list,)),
    **dict.fromkeys(("items", "properties", "propertyNames"), (dict,)),
    **dict.fromkeys((*_BOUNDS, "multipleOf"), (int, float)),
    **{prefix + suffix: (int,) for prefix in ("min", "max") for suffix in _LENGTHS},
    **dict.fromkeys(("const", "default"), tuple(_NAMES)),
    "additionalProperties": (dict, bool),
    "type": (str, list),
    "uniqueItems": (bool,),
}
_COLUMN_ITEMS_MIN: Final = 16
_BASE64: Final = re.compile(r"(?:[\w+/-]{4})*(?:[\w+/-]{2,3})?={0,2}", re.ASCII)


def check_of(field: Field, *, typed: bool) -> Check:
    """The check of a parameter. `typed` says whether the pool has typed results."""
    schema = schema_to_check(field, typed=typed)
    definitions: dict[str, Check] = {}
    definitions |= {name: Check(part, definitions) for name, part in schema.get("$defs", {}).items()}
    return Check(schema, definitions)


class _TagError(MisfitError):
    """A field with a constant has another value, so a map is probably another member of its union."""


def _check_tag(check: Check, value: Any) -> None:
    try:
        check(value)
    except MisfitError as error:
        raise _TagError(error.reason) from None


class Check:
    """A compiled schema. Its parts are compiled at first use, because they can refer to each other."""

    def __init__(self, schema: Schema | bool, definitions: dict[str, Check]) -> None:
        given = schema.items() if isinstance(schema, dict) else ()
        self._schema = {keyword: it for keyword, it in given if type(it) in _KEYWORDS.get(keyword, ())}
        self._definitions = definitions
        types = self._schema.get("type", [])
        types = types if isinstance(types, list) else [types]
        self._types = [name for name in _TYPES if name in types] or list(_TYPES)
        self._kinds = {kind for name in self._types for kind in _TYPES[name][1]}
        encoding = self._schema.get("contentEncoding") or self._schema.get("format", "")
        if encoding.startswith("base64"):
            self._kinds.add(bytes)
        elif encoding == "duration":
            # The Python client sends seconds.
            self._kinds |= {int, float}

    @functools.cached_property
    def free(self) -> frozenset[type]:
        """The classes whose values are all valid. Testing for them is much faster than a call."""
        free = {kind for kind in self._kinds if not self._rules[kind]}
        for choices in self._unions:
            free &= {kind for choice in choices for kind in choice.free}
        return frozenset(free)

    def __call__(self, value: Any) -> None:
        """Raise MisfitError unless the value is valid."""
        kind = type(value)
        if kind in self.free:
            return
        try:
            if kind not in self._kinds:
                if (value := self._converted(value)) is NotImplemented:
                    return
                kind = type(value)
            for rule in self._rules[kind]:
                rule(value)
            for choices in self._unions:
                self._validate_union(choices, value)
        except MisfitError:
            # Classes don't validate their defaults, so a client may send `0` for `active: bool = 0`.
            if "default" not in self._schema or _key(value) != _key(self._schema["default"]):
                raise

    def accepts(self, value: Any) -> bool:
        """Whether the value is valid."""
        try:
            self(value)
        except MisfitError:
            return False
        return True

    def _validate_union(self, choices: list[Check], value: Any) -> None:
        errors = []
        kinds = (str, int, bool) if type(value) is str else (type(value),)
        for choice in choices:
            try:
                return choice(value)
            except MisfitError as error:
                is_other_tag = isinstance(error, _TagError) and len(error.steps) == 1
                errors.append((any(map(choice._takes, kinds)), not is_other_tag, len(error.steps), error))
        # The caller probably meant the member that matches the value furthest.
        is_meant, *_, best = max(errors, key=lambda found: found[:3])
        raise best if is_meant else self._other_type(value)

    def _converted(self, value: Any) -> Any:
        """A value with one of the schema's types, or `NotImplemented` if it needs no further checks."""
        if type(value).__name__ == "ndarray":
            if value.ndim and list in self.free:
                return NotImplemented
            value = value.tolist()
        elif base := next((kind for kind in (str, list, dict) if isinstance(value, kind)), None):
            value = base(value)
        elif type(value) not in _NAMES:
            # Content and tables are sent as maps or lists.
            if self._takes(dict) or self._takes(list):
                return NotImplemented
            value = {}
        if type(value) in self._kinds:
            return value
        for kind in (float, int, bool):
            if kind in self._kinds and type(number := _scalars.READERS[kind](value)) is kind:
                return number
        raise self._other_type(value)

    def _other_type(self, value: Any) -> MisfitError:
        names = " or ".join(dict.fromkeys(self._expected()))
        found = "a fraction" if type(value) is float and self._takes(int) else _NAMES[type(value)]
        return MisfitError(f": expected {names}, got {found}")

    def _expected(self) -> Iterable[str]:
        if self._unions:
            return (name for choice in self._unions[0] for name in choice._expected())
        return ["bytes"] if "contentEncoding" in self._schema else (_TYPES[name][0] for name in self._types)

    def _takes(self, kind: type) -> bool:
        """Whether any value of this class can be valid without a conversion."""
        return kind in self._kinds and all(any(it._takes(kind) for it in one) for one in self._unions)

    def _part(self, schema: Schema | bool) -> Check:
        return Check(schema, self._definitions)

    @functools.cached_property
    def _unions(self) -> list[list[Check]]:
        """A value must also pass one check of each of these lists."""
        schema = self._schema
        unions = [list(map(self._part, schema[key])) for key in ("anyOf", "oneOf") if schema.get(key)]
        unions += [[self._part(part)] for part in schema.get("allOf", ())]
        target = self._definitions.get(schema.get("$ref", "").rpartition("/")[2])
        return unions if target is None else [*unions, [target]]

    @functools.cached_property
    def _rules(self) -> dict[type, list[_Rule]]:
        rules: dict[type, list[_Rule]] = {kind: [] for kind in _NAMES}
        for kinds, is_valid, problem in _limits(self._schema):
            for kind in kinds:
                rules[kind].append(functools.partial(_require, is_valid, problem))
        if self._schema.get("items") or self._schema.get("prefixItems"):
            rules[list].append(self._list_rule())
        if self._schema.get("additionalProperties", True) not in (True, {}) or any(
            map(self._schema.get, ("properties", "required", "propertyNames"))
        ):
            rules[dict].append(self._map_rule())
        return rules

    def _are_all_free(self, values: list[Any]) -> bool:
        """Whether the classes of values and their parts show that they are valid. Works column by column."""
        kinds = set(map(type, values)) - self.free
        if not kinds or len(values) < _COLUMN_ITEMS_MIN or not kinds <= self._kinds:
            return not kinds
        others = [value for value in values if type(value) in kinds]
        if kinds == {list} and self._schema.keys() <= {"type", "items", "default"}:
            return self._parts["items"]._are_all_free(list(itertools.chain(*others)))
        is_simple = self._schema.keys() <= {"type", "properties", "required", "default"}
        if kinds != {dict} or not is_simple or self._schema.get("required"):
            return False
        columns = ((check, [it[key] for it in others if key in it]) for key, check in self._parts.items())
        return all(check._are_all_free(column) for check, column in columns)

    @functools.cached_property
    def _parts(self) -> dict[str, Check]:
        """The checks of a map's properties, or else that of a list's items."""
        parts = self._schema.get("properties") or {"items": self._schema.get("items", True)}
        return {key: self._part(part) for key, part in parts.items()}

    def _list_rule(self) -> _Rule:
        first = list(map(self._part, self._schema.get("prefixItems", ())))
        rest = self._part(self._schema.get("items", True))

        def rule(items: list[Any]) -> None:
            if not first and rest._are_all_free(items):
                return
            for n, item in enumerate(items):
                try:
                    (first[n] if n < len(first) else rest)(item)
                except MisfitError as error:
                    error.add_step(n)
                    raise

        return rule

    def _map_rule(self) -> _Rule:
        schema = self._schema
        known = {key: self._part(part) for key, part in schema.get("properties", {}).items()}
        # Tags come first. Otherwise each member of a recursive union would check the whole value.
        tags = [key for key, part in known.items() if not part._schema.keys().isdisjoint(("const", "enum"))]
        required, others = set(schema.get("required", ())), schema.get("additionalProperties", True)
        rest, names = self._part(others), schema.get("propertyNames", {})
        # Keys are text, although pydantic describes those of some maps as numbers.
        name = self._part(names) if "pattern" in names or names.get("type") == "string" else None

        def rule(items: dict[str, Any]) -> None:
            is_meant = not tags or all(known[key].accepts(items[key]) for key in tags if key in items)
            if is_meant and required and (missing := required - items.keys()):
                raise MisfitError(f"lacks {', '.join(sorted(missing))}")
            key = ""
            try:
                for key in () if is_meant else tags:
                    if key in items:
                        _check_tag(known[key], items[key])
                for key, item in items.items():
                    check = known.get(key, rest)
                    if others is False and check is rest:
                        raise MisfitError("is an unknown field")
                    if name is not None and not name.accepts(key):
                        raise MisfitError("is not a valid key")
                    if type(item) not in check.free:
                        check(item)
            except MisfitError as error:
                error.add_step(key)
                raise

        return rule


def _limits(schema: Schema) -> Iterator[tuple[Iterable[type], Callable[[Any], Any], str]]:
    """For each limit, the classes that it applies to, its test, and the problem of a value that fails it."""
    if allowed := [schema["const"]] if "const" in schema else schema.get("enum"):
        names = ", ".join(json.dumps(choice, ensure_ascii=False) for choice in allowed)
        keys = set(map(_key, allowed))
        yield _NAMES, lambda value: _key(value) in keys, f"is none of {names:.200}"
    for keyword, (compare, words) in _BOUNDS.items():
        if (bound := schema.get(keyword)) is not None:
            yield (int, float), functools.partial(_is_within, compare, bound), f"must be {words} {bound}"
    if step := schema.get("multipleOf"):
        yield (int, float), functools.partial(_is_multiple, step), f"must be a multiple of {step}"
    if schema.get("uniqueItems"):
        yield (list,), lambda items: len(set(map(_key, items))) == len(items), "has an item twice"
    if "contentEncoding" in schema:
        yield (str,), lambda text: _BASE64.fullmatch("".join(text.split())), "must be bytes, or Base64"
        return
    for suffix, (kind, unit) in _LENGTHS.items():
        for prefix, (compare, words) in (("min", _BOUNDS["minimum"]), ("max", _BOUNDS["maximum"])):
            if (length := schema.get(prefix + suffix)) is not None:
                has_length = functools.partial(_has_length, compare, length)
                yield (kind,), has_length, f"must have {words} {length} {unit}"
    if pattern := schema.get("pattern"):
        # In Python, `$` also matches before a final newline.
        exact = pattern if "(?m" in pattern else re.sub(r"(?<!\\)\$$", r"\\Z", pattern)
        with contextlib.suppress(re.error):
            yield (str,), re.compile(exact).search, f"must match the pattern {pattern}"


def _require(is_valid: Callable[[Any], Any], problem: str, value: Any) -> None:
    if not is_valid(value):
        raise MisfitError(problem)


def _is_within(compare: Callable[[Any, Any], bool], bound: float, value: float) -> bool:
    return compare(value, bound)


def _has_length(compare: Callable[[int, int], bool], length: int, value: Any) -> bool:
    return compare(len(value), length)


def _is_multiple(step: float, value: float) -> bool:
    if isinstance(step, int):
        return value % step == 0
    # As in nodes, 0.1 + 0.2 counts as a multiple of 0.1.
    count = value / step if abs(value) < sys.float_info.max else math.inf
    return math.isfinite(count) and abs(count - round(count)) <= abs(count) * 4 * sys.float_info.epsilon


def _key(value: Any) -> Any:
    """A hashable value that is equal for equal JSON, in which `true` is not 1."""
    if isinstance(value, list):
        return list, tuple(map(_key, value))
    if isinstance(value, dict):
        return dict, frozenset((key, _key(item)) for key, item in value.items())
    if type(value) is bool:
        return bool, value
    return value if type(value) in _NAMES else (object, id(value))
