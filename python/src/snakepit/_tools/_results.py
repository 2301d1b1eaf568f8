"""Applies the return annotation of a tool to what it returns and yields.

With the pool setting `typed_results`, a value is checked and serialized by its annotation, as in FastAPI.
Without it, a value is sent as it is, and the worker only warns if that exposes undeclared fields.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
from collections import abc
from typing import Any, Final

from snakepit._tools import _descriptions, _details, _readers, _scalars, _validators
from snakepit._tools._annotations import annotations_of
from snakepit._tools._arrays import has_tables
from snakepit._tools._callables import is_stream
from snakepit._tools._conversion import Reader, checked, reason, unchanged
from snakepit._tools._sameness import struct_form
from snakepit._tools._types import ANY, COMPUTED, NO_DEFAULT, Signature, Type, union_of
from snakepit._values import _arrays, _detail_texts, _encoding, _forms, _models
from snakepit._values._misfit import MisfitError, name_of
from snakepit.errors import Invalid

logger: Final = logging.getLogger("snakepit.worker")

STREAMS: Final = (abc.Iterator, abc.Generator, abc.AsyncIterator, abc.AsyncGenerator)
ITERABLES: Final = (abc.Iterable, abc.AsyncIterable)
_WITH_FIELDS: Final = frozenset(("record", "model", "struct"))
_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))
_MISSING: Final = object()
# The warning must cost little, so it looks only at the first values of a tool, and at their first items.
_SAMPLES_MAX: Final = 10


def awaited(parsed: Type) -> Type:
    """The type of a result after the worker has awaited it."""
    plain = parsed.plain
    return (ANY, *plain.args)[-1] if plain.origin in (abc.Awaitable, abc.Coroutine) else parsed


def item_of(stream: Type) -> Type:
    """The type of what the caller gets for each item. Of a `StreamChunk` and its like, that is the data."""
    item = (*stream.args, ANY)[0]
    chunks = [one for one in item.choices if {"data", "is_final"} <= one.by_key.keys()]
    return union_of([one.at("data") if one in chunks else one for one in item.choices]) if chunks else item


class Results:
    """The types of the result and of the items of a tool."""

    def __init__(self, name: str, signature: Signature, *, typed: bool) -> None:
        self.typed = typed
        self._name = name
        # Whether the annotation describes only items, so that a generator's return value must not be sent.
        self.hides_returned = False
        whole, self.is_stream = awaited(signature.result), is_stream(signature.function)
        if streams := [one for one in whole.choices if one.origin in (*STREAMS, *ITERABLES)]:
            others = [one for one in whole.choices if one not in streams]
            # An `Iterable` can also be a list, which is one value.
            others += [one for one in streams if one.origin is abc.Iterable and not self.is_stream]
            returned = [one.args[2] for one in streams if len(one.args) == 3]
            self.item = union_of([*map(item_of, streams), *others])
            self.result = union_of([*others, *returned])
            self.hides_returned = typed and not (others or returned) and any(one.inner for one in streams)
        else:
            # A call can read a single value as a stream. For a generator, such an annotation says nothing.
            self.item = self.result = ANY if self.is_stream else whole
        self.has_dtypes = _descriptions.are_wanted(self.item) or _descriptions.are_wanted(self.result)
        self.has_details = _details.may_have(self.item) or _details.may_have(self.result)
        self._writer = _Writer()
        may_warn = any(
            one.kind in _WITH_FIELDS for t in (self.item, self.result) for one in t.within(skipping="model")
        )
        self._samples_left = _SAMPLES_MAX if may_warn else 0
        if typed and (unresolved := _unresolved(self.item) or _unresolved(self.result)):
            raise Invalid(
                f"the results of the tool {name} cannot be typed, because {unresolved} in its return "
                "annotation is not known at run time",
                hint="import it outside of `if TYPE_CHECKING`, or write Any in its place",
            )

    @property
    def is_idle(self) -> bool:
        """Whether `apply` has nothing to do, and values need no description."""
        return not (self.typed or self.has_dtypes or self.has_details) and self._samples_left <= 0

    @property
    def sends_text_as_is(self) -> bool:
        """Whether `apply` returns each item that is a `str` unchanged."""
        item = self.item
        return not self.typed or item.kind == "any" or (item.kind == "class" and item.origin is str)

    def apply(self, value: Any, *, item: bool = False) -> Any:
        """The value to send. Raises Invalid if results are typed, and it does not match its annotation."""
        # The result of a job is one of its items, unless the annotation says otherwise.
        parsed = self.item if item or self.hides_returned else self.result
        if not self.typed:
            if self._samples_left > 0 and type(value) not in _SCALARS:
                self._warn(parsed, value)
            return value
        try:
            return _arrays.from_tensor(self._writer.write(parsed, value))
        except RecursionError:
            error = MisfitError("is nested too deeply, or contains itself")
        except MisfitError as misfit:
            error = misfit
        problem = error.as_invalid("an item" if item else "its result").message
        raise Invalid(
            f"the tool {self._name} did run, but {problem}",
            hint="return what the annotation of the tool says, or correct the annotation",
        )

    def details(self, value: Any, *, item: bool = False) -> str:
        """What the JSON of a value lacks, as metadata; empty if it lacks nothing."""
        parsed = self.item if item or self.hides_returned else self.result
        return _detail_texts.to_text(_details.describe_result(value, parsed))

    def _warn(self, parsed: Type, value: Any) -> None:
        exposed = ""
        # This is only advice. The encoder reports what is wrong with the value.
        with contextlib.suppress(Exception):
            exposed = _exposed(parsed, value)
        left, self._samples_left = self._samples_left, 0 if exposed else self._samples_left - 1
        if exposed and left > 0:
            logger.warning(
                "the tool %s sends its callers more than its return annotation declares: %s; "
                "hint: set typed_results = true in its pool to send only the declared fields",
                *(self._name, exposed),
            )


def _unresolved(parsed: Type) -> str:
    within = list(parsed.within(skipping="model"))
    names = (getattr(one.origin, "__forward_arg__", one.origin) for one in within)
    # An alias such as pydantic's `JsonValue` refers to itself by name, and has no fields to hide.
    aliases = (one for one in within if one.kind == "alias" and not one.kinds & _WITH_FIELDS)
    known = {getattr(one.origin, "__name__", "") for one in aliases}
    return next((name for name in names if isinstance(name, str) and name not in known), "")


def _exposed(parsed: Type, value: Any) -> str:
    """Describes what a value has beyond its type; empty if nothing. Names no value, and no key of a map."""
    if type(value) in _SCALARS or not parsed.kinds & _WITH_FIELDS:
        return ""
    found = [_exposed_by(choice, value) for choice in parsed.choices]
    fitting = [text for text in found if text is not None]
    return fitting[0] if fitting and all(fitting) else ""


def _exposed_by(parsed: Type, value: Any) -> str | None:
    """The same for one member of a union; None if the value cannot belong to it."""
    if parsed.kind in ("any", "unknown") or (parsed.kind == "model" and type(value) is parsed.origin):
        # pydantic itself limits the fields of a model to their annotations.
        return ""
    if parsed.root is not None:
        return _exposed(parsed.root, getattr(value, "root", value))
    if parsed.sent is None and not parsed.args:
        return "" if type(value) is parsed.cls else None
    parts: Any = _encoding.simplified(value)
    is_list = parsed.kind in ("list", "tuple") or parsed.is_named_tuple
    if not isinstance(parts, (list, tuple) if is_list else dict):
        return None
    if isinstance(parts, dict) and parsed.sent is not None and (extra := parts.keys() - parsed.sent_keys):
        # The fields of a class are code, but the keys of a map are data.
        names = ", ".join(sorted(extra & _attribute_names(type(value))))
        if names or not parsed.is_open:
            given, declared = type(value).__name__, parsed.origin.__name__
            return f"a {given} has {names or 'keys'} that {declared} does not declare"
    pairs = parts.items() if isinstance(parts, dict) else enumerate(parts)
    for key, item in itertools.islice(pairs, _SAMPLES_MAX if parsed.kind in ("list", "map") else None):
        if type(item) not in _SCALARS and (text := _exposed(parsed.at(key if is_list else str(key)), item)):
            return text
    return ""


def _attribute_names(kind: type) -> set[str]:
    return {name for base in kind.__mro__ for name in annotations_of(base)}


class _Writer:
    """Reduces a value to what its type declares. The encoder converts the rest.

    With `exact`, it refuses a value that would need a conversion, so that a union finds the right member.
    """

    def __init__(self) -> None:
        self._leaves: dict[Type, Reader] = {}

    def write(self, parsed: Type, value: Any, exact: bool = False) -> Any:
        if parsed.kind == "any" or (type(value) is parsed.origin and parsed.kind == "class"):
            return value
        match parsed.kind:
            case "unknown":
                return self.write(parsed.args[0], value, exact) if parsed.args else value
            case "alias" | "annotated":
                written = self.write(parsed.target(), value, exact)
                encoder = next(filter(_models.is_encoder, parsed.inner[1:]), None)
                return written if encoder is None else encoder.encoder.encode(written).decode()
            case "union":
                return self._union(parsed, value, exact)
        if exact and parsed.kind != "literal" and type(value) is not parsed.cls:
            raise _mismatch(parsed, value)
        if parsed.is_pydantic:
            return self._model(parsed, value)
        if parsed.sent is not None:
            return self._record(parsed, value, exact)
        if parsed.kind in ("list", "tuple", "map"):
            return self._container(parsed, value, exact)
        if parsed not in self._leaves:
            self._leaves[parsed] = self._leaf(parsed)
        return self._leaves[parsed](value)

    def _item(self, parsed: Type, key: Any, value: Any, exact: bool) -> Any:
        try:
            return self.write(parsed, value, exact)
        except MisfitError as error:
            error.add_step(key)
            raise

    def _union(self, parsed: Type, value: Any, exact: bool) -> Any:
        bases, keys = type(value).__mro__, value.keys() if isinstance(value, dict) else None

        def distance(member: Type) -> tuple[int, int]:
            """The nearest base class comes first. A map goes to the member that keeps most of its keys."""
            plain = member.plain
            lost = len(keys - plain.by_key.keys()) if keys is not None and plain.sent is not None else 0
            return bases.index(plain.origin) if plain.origin in bases[:-1] else len(bases), lost

        members = sorted(parsed.args, key=distance)
        errors: list[MisfitError] = []
        for is_exact in (True,) if exact else (True, False):
            errors.clear()
            for member in members:
                # `Any` would let every field pass.
                if is_exact and member.plain.kind in ("any", "unknown"):
                    continue
                try:
                    return self.write(member, value, is_exact)
                except MisfitError as error:
                    errors.append(error)
        raise max(errors, key=lambda error: len(error.steps), default=_mismatch(parsed, value))

    def _container(self, parsed: Type, value: Any, exact: bool) -> Any:
        parts, last = _encoding.simplified(value), parsed.args[-1]
        if not isinstance(parts, dict if parsed.kind == "map" else (list, tuple)):
            raise _mismatch(parsed, value)
        if parsed.kind == "tuple":
            if len(parts) != len(parsed.args):
                raise MisfitError(f"has {len(parts)} items, not {len(parsed.args)}")
            return [self._item(parsed.args[n], n, item, exact) for n, item in enumerate(parts)]
        items = parts.values() if isinstance(parts, dict) else parts
        if last.kind == "any" or (last.kind == "class" and {last.origin}.issuperset(map(type, items))):
            return parts
        if last.kind == "model" and isinstance(parts, list) and {last.origin}.issuperset(map(type, parts)):
            # Only the slow way below names the item that can't be written.
            with contextlib.suppress(Exception):
                if (forms := _models.json_forms(last.origin, parts, _forms.form)) is not None:
                    return forms
        if isinstance(parts, dict):
            return {key: self._item(last, str(key), item, exact) for key, item in parts.items()}
        return [self._item(last, n, item, exact) for n, item in enumerate(parts)]

    def _model(self, parsed: Type, value: Any) -> Any:
        kind = parsed.origin
        try:
            if not isinstance(value, kind):
                validate = _validators.by_name(kind.__pydantic_validator__.validate_python)
                value = validate(value, from_attributes=True)
            if "arbitrary" in _models.traits(kind) and has_tables(parsed):
                return _descriptions.model_form(kind, value)
            return _models.json_form(kind, value, _forms.form)
        except Exception as error:
            raise MisfitError(f"is not a valid {kind.__name__}: {reason(error)}") from error

    def _record(self, parsed: Type, value: Any, exact: bool) -> Any:
        if parsed.is_named_tuple and type(value) in (list, tuple):
            value = dict(zip(parsed.by_key, value, strict=False))
        is_map = isinstance(value, abc.Mapping)
        if (not is_map and type(value).__module__ == "builtins") or (
            exact and is_map and value.keys() - parsed.by_key.keys()
        ):
            raise _mismatch(parsed, value)
        written = {}
        for field in (field for field in parsed.fields if field.is_sent):
            item = value.get(field.name, _MISSING) if is_map else getattr(value, field.attribute, _MISSING)
            item = field.default if item is _MISSING else item
            if item is NO_DEFAULT:
                raise MisfitError(f"is not a valid {parsed.origin.__name__}: it lacks {field.name}")
            if item is not COMPUTED and type(item).__name__ != "UnsetType":
                # Like pydantic, this does not check a default.
                is_default = item is field.default and type(item) in _SCALARS
                written[field.name] = item if is_default else self._item(field.type, field.name, item, exact)
        is_list = parsed.is_named_tuple or (
            parsed.kind == "struct" and parsed.origin.__struct_config__.array_like
        )
        parts = list(written.values()) if is_list else written
        if parsed.kind != "struct":
            return parts
        form = checked(parsed, struct_form)(parts)
        return _descriptions.with_originals(form, parts) if _descriptions.are_wanted(parsed) else form

    def _leaf(self, parsed: Type) -> Reader:
        """Converts a value as if it had been sent to a parameter with this type."""
        try:
            strict = _readers.strict_reader(parsed, typed=True)
        except MisfitError:
            return unchanged  # Only the class itself knows its form.
        kind = parsed.origin
        lenient = _scalars.READERS.get(kind, unchanged)

        def convert(value: Any) -> Any:
            if parsed.kind == "array" and hasattr(value, "dtype"):
                return strict(value if isinstance(value, kind) else _arrays.from_tensor(value))
            if (
                parsed.kind == "class"
                and isinstance(value, kind)
                and kind.__module__ not in ("builtins", "datetime")
            ):
                return value
            simple = _encoding.simplified(value)
            simple = bytes(simple) if isinstance(simple, (bytearray, memoryview)) else simple
            try:
                converted = strict(lenient(simple))
            except MisfitError:
                # The messages of readers can quote the value.
                raise _mismatch(parsed, value) from None
            return int(converted) if kind is int else converted

        return convert


def _mismatch(parsed: Type, value: Any) -> MisfitError:
    expected = name_of(parsed.origin) if isinstance(parsed.origin, type) else parsed.hint
    return MisfitError(f"is of type {name_of(type(value))}, and not a valid {expected}")
