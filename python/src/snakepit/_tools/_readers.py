"""Converts values of JSON to the types of annotations. The reverse of `_forms`.

A lenient reader, as for arguments, passes on what it does not know, and leaves validation to the schema's
checks. A strict one never does, because a type checker has promised the type to both sides of a typed call.
"""

from __future__ import annotations

import contextlib
import functools
import json
import sys
from collections import abc, defaultdict, deque
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any, Final, Literal
from uuid import UUID

from snakepit._tools import _arrays, _pydantic_fields, _scalars, _unions, _validators
from snakepit._tools._conversion import Reader, checked, first_of, read_item, unchanged
from snakepit._tools._sameness import is_sent_as, unaltered
from snakepit._tools._scalars import LenientReader, ListReader, MapReader
from snakepit._tools._types import NO_DEFAULT, Field, Signature, Type
from snakepit._values import _dates, _models
from snakepit._values._content import Content
from snakepit._values._misfit import MisfitError, name_of

# Values of these types arrive as they are.
_PLAIN: Final = (type(None), bool, int, str, bytes, Content)
_CONSTRUCTED: Final = (UUID, PurePath, IPv4Address, IPv6Address)
# The containers that the lenient readers of 0.10.0 convert.
_CONVERTED: Final = (list, abc.Sequence, tuple, set, frozenset, deque, dict, abc.Mapping)

# Which conversions a lenient reader makes. The last two exist for stored data, and must never change.
# - `current`: all of them.
# - `earlier`: those of 0.10.0, for the arguments of its jobs, by which their stored steps are found.
# - `basic`: those that the notes of typed calls assume, which are part of the digests of named jobs.
Mode = Literal["current", "earlier", "basic"]


def parameter_readers(
    signature: Signature, *, basic: bool = False, earlier: bool = False, typed: bool = False
) -> dict[str, Reader]:
    """The lenient readers of the arguments of a tool, by name. Omits those that stay unchanged."""
    builder, readers = Readers("basic" if basic else "earlier" if earlier else "current", typed=typed), {}
    for name, field in signature.fields.items():
        reader = builder.field(field)
        reader = reader if field.info is None else _pydantic_fields.FieldReader(reader, field.info)
        if reader is not None:
            readers[name] = reader
    return readers


def strict_reader(parsed: Type, *, limits: bool = False, typed: bool = False) -> Reader:
    """The strict reader of a type. Raises MisfitError if there is none."""
    return Readers(strict=True, limits=limits, typed=typed).reader(parsed) or unchanged


class Readers:
    """Makes readers. It remembers those of classes and aliases, because these can contain themselves.

    - `limits`: check those inside `Annotated`, as tools expect for their arguments.
    - `typed`: the pool has `typed_results`, so check dtypes and pydantic's own types too.
    """

    def __init__(
        self, mode: Mode = "current", *, strict: bool = False, limits: bool = True, typed: bool = False
    ) -> None:
        self._strict, self._wants_limits, self._typed = strict, limits, typed
        self._basic, self._is_current = mode == "basic", mode == "current" and not strict
        # Whether limits are checked in the class whose readers are being made.
        self._limits = limits
        self._known: dict[tuple[Type, bool], Reader] = {}

    def reader(self, parsed: Type) -> Reader | None:
        """The function that converts a value to this type; None if every value stays unchanged."""
        if parsed.kind == "any" or (not self._strict and parsed.kind == "unknown"):
            return None
        is_other_container = parsed.kind in ("list", "map") and parsed.origin not in _CONVERTED
        was_skipped = is_other_container or parsed.kind in ("alias", "literal") or parsed.is_typed_dict
        if was_skipped and not (self._strict or self._is_current):
            return self._only_arrays(parsed)
        return self._reader(parsed)

    def _reader(self, parsed: Type) -> Reader | None:
        match parsed.kind:
            case "unknown":
                name = getattr(parsed.origin, "__forward_arg__", parsed.origin)
                reason = "not known at run time" if isinstance(name, str) else "no class"
                raise MisfitError(f"has the type {name}, which is {reason}")
            case "annotated":
                return self._annotated(parsed)
            case "literal":
                return _literal(parsed.inner) if self._strict else _lenient_literal(parsed.inner)
            case "union":
                return self._union(parsed)
            case "list" | "tuple":
                return self._list(parsed)
            case "map" if parsed.origin is not defaultdict or self._is_current:
                return self._map(parsed)
            case "array":
                return self._array(parsed)
            case "class" | "map":
                return self._class(parsed)
        if (key := (parsed, self._limits)) not in self._known:
            self._known[key] = lambda value: self._known[key](value)  # noqa: PLW0108
            self._known[key] = self._named(parsed) or unchanged
        return None if self._is_current and self._known[key] is unchanged else self._known[key]

    def field(self, field: Field) -> Reader | None:
        """The same for a parameter or field. As in `limit: int = None`, its default can allow None."""
        if self._strict:
            reader = self.reader(field.type)
        elif self._is_current:
            reader = self.reader(field.described or field.type)
        else:
            reader = self._earlier_field(field)
        if reader is None or field.default is not None:
            return reader
        return lambda value: None if value is None else reader(value)

    def _earlier_field(self, field: Field) -> Reader | None:
        """0.10.0 converts only the arrays among what a type variable stands for."""
        reader = self.reader(field.declared)
        if field.type is field.declared or (arrays := self._only_arrays(field.type)) is None:
            return reader
        return _chained(arrays, reader or unchanged)

    def _only_arrays(self, parsed: Type) -> Reader | None:
        """The reader that converts the arrays in a value, and nothing else."""
        if self._basic or not any(one.kind == "array" for one in parsed.within(skipping="model")):
            return None
        readers = {one: self._array(one) for one in parsed.within() if one.kind == "array"}
        if not self._typed:
            readers = {one: first_of(reader, unchanged) for one, reader in readers.items()}
        whole = [readers[one] for one in parsed.choices if one in readers]

        def read(value: Any) -> Any:
            if whole and hasattr(value, "dtype"):
                return first_of(*whole)(value)
            return _arrays.at_arrays(parsed, value, lambda one, items, _: readers[one](items))

        return read

    def _validator(self, parsed: Type, owner: Any, **options: Any) -> _validators.Validator:
        return _validators.Validator(parsed, owner, None if self._basic else self._library_reader, **options)

    def _library_reader(self, parsed: Type) -> Reader:
        """The reader of an array or a table, which pydantic can't create."""
        if parsed.kind == "array":
            return self._array(parsed)
        is_result = self._strict and not self._wants_limits
        return _arrays.maker_of(parsed, "exact result" if is_result else "argument") or unchanged

    def _annotated(self, parsed: Type) -> Reader | None:
        inner = parsed.args[0]
        adapter = _pydantic_fields.checking_adapter(parsed.hint) if self._limits else None
        if adapter is not None and not self._strict:
            return self._validator(parsed, adapter).read
        reader = self.reader(inner)
        if adapter is not None:
            return _chained(reader or unchanged, checked(inner, adapter.validate_python))
        encoder = next(filter(_models.is_encoder, parsed.inner[1:]), None)
        if encoder is None or reader is None:
            return reader
        return first_of(reader, checked(inner, functools.partial(_decoded, encoder.encoder)))

    def _union(self, parsed: Type) -> Reader | None:
        has_moments = any(member.plain.hint is datetime for member in parsed.args)

        def member_reader(member: Type) -> Reader | None:
            # The usual readers of the two types accept some texts of the other one.
            is_date = (
                has_moments and (member.plain if self._strict and not self._limits else member).hint is date
            )
            return checked(date, date.fromisoformat) if is_date else self.reader(member)

        def validated(union: Type, adapter: Any) -> Reader:
            return self._validator(union, adapter).read

        members = [(member, member_reader(member)) for member in parsed.args]
        if self._strict:
            return _unions.strict_reader(members)
        if self._is_current:
            return _unions.checking_reader(members, validated, typed=self._typed)
        return _unions.lenient_reader(members, validated)

    def _list(self, parsed: Type) -> Reader | None:
        readers, make = [self.reader(item) for item in parsed.args], checked(parsed.cls, parsed.cls)
        if not self._strict and parsed.cls is list and readers[0] is None:
            return None
        read_all = self._all_models(parsed.args[0]) if parsed.kind == "list" else None
        if parsed.cls is list and isinstance(readers[0], LenientReader):
            return ListReader(readers[0])

        def read(value: Any) -> Any:
            items = self._require(value, list)
            if parsed.kind == "tuple":
                return _read_tuple(readers, items)
            models = read_all and read_all(items)
            return make(models or [read_item(readers[0], n, item) for n, item in enumerate(items)])

        return read

    def _all_models(self, item: Type) -> Reader | None:
        """A fast reader for a list of models. It returns None if each item must be read on its own."""
        return _validators.ListValidator(item, is_strict=self._strict).read if item.kind == "model" else None

    def _map(self, parsed: Type) -> Reader | None:
        key, reader = parsed.args[0], self.reader(parsed.args[1])
        is_number = not self._strict and key.hint in (int, float)
        key_reader = checked(key, key.hint) if is_number else self.reader(key)
        cls = dict if parsed.cls is defaultdict else parsed.cls
        is_plain = not self._strict and cls is dict and key_reader is None
        if is_plain and (reader is None or isinstance(reader, LenientReader)):
            return reader and MapReader(reader)

        def read_key(text: str) -> Any:
            try:
                return text if key_reader is None else key_reader(text)
            except MisfitError:
                # Numbers, truth values and None have become text.
                with contextlib.suppress(ValueError):
                    if key_reader is not None and not is_number and not self._basic:
                        return key_reader(json.loads(text))
                raise

        def read(value: Any) -> Any:
            pairs = self._require(value, dict).items()
            return cls({read_item(read_key, key, key): read_item(reader, key, item) for key, item in pairs})

        return read

    def _require(self, value: Any, kind: type) -> Any:
        if self._strict:
            return _require(value, kind)
        if self._is_current and kind is list and type(value).__name__ == "ndarray":
            return list(value) if value.ndim > 1 else value.tolist()
        if not isinstance(value, (list, tuple) if kind is list else dict):
            raise MisfitError(f"is a {type(value).__name__}, not a {'list' if kind is list else 'map'}")
        return value

    def _array(self, parsed: Type) -> Reader:
        make, dtype = _arrays.maker_of(parsed) or unchanged, _arrays.dtype_of(parsed)
        # Typed calls cannot pass on an array with another dtype, and have always accepted what numpy makes.
        convert = _arrays.cast if self._strict and not self._typed else _arrays.cast_exactly
        cast = checked(dtype, lambda array: convert(array, dtype)) if dtype and not self._basic else unchanged
        if self._strict or (self._typed and dtype):
            return lambda value: cast(_require(make(value), parsed.origin))
        # As a fraction does for an `int`, an array stays as it is if its dtype cannot hold its values.
        try_cast = first_of(cast, unchanged)
        return _chained(make, try_cast)

    def _class(self, parsed: Type) -> Reader | None:
        kind = parsed.origin
        is_pydantic = parsed.name.startswith("pydantic") and hasattr(kind, "__get_pydantic_core_schema__")
        if is_pydantic and self._typed and self._limits:
            return self._validator(parsed, sys.modules["pydantic"].TypeAdapter(parsed.hint)).read
        if not self._strict:
            return _scalars.READERS.get(kind) or self._constructor(parsed)
        if kind in _PLAIN:
            return lambda value: _require(value, kind)
        if kind is float:
            to_float = checked(float, float)
            return lambda value: value if type(value) is float else to_float(_require(value, float, int))
        convert = self._constructor(parsed)
        if convert is None:
            raise MisfitError(f"has the type {name_of(kind)}, which cannot be created from JSON")
        return lambda value: _require(convert(value), kind)

    def _constructor(self, parsed: Type) -> Reader | None:
        kind = parsed.origin
        if hasattr(kind, "model_validate"):
            return checked(kind, _validators.by_name(kind.model_validate))
        if issubclass(kind, Enum):
            number = _scalars.READERS[int] if issubclass(kind, int) else unchanged
            by_value = checked(kind, lambda value: kind(number(value)))
            # The values of members can have types that JSON lacks, such as tuples and dates.
            return by_value if self._basic else first_of(by_value, _literal(tuple(kind)))
        if issubclass(kind, _CONSTRUCTED):
            return checked(kind, kind)
        if issubclass(kind, Decimal):
            # Use the digits of a float, not its exact binary value.
            return checked(kind, lambda value: kind(str(value)))
        if issubclass(kind, timedelta):
            return checked(kind, lambda value: kind(seconds=value))
        if kind is date:
            return checked(kind, _dates.read_date)
        if issubclass(kind, datetime):
            return checked(kind, functools.partial(_dates.read_datetime, kind))
        if issubclass(kind, (date, time)):
            return checked(kind, kind.fromisoformat)
        if not self._strict or self._wants_limits:
            return _arrays.maker_of(parsed)
        return _arrays.maker_of(parsed, "exact result" if self._typed else "result")

    def _named(self, parsed: Type) -> Reader | None:
        kind = parsed.origin
        if parsed.kind == "alias":
            return self.reader(parsed.target())
        if parsed.kind == "struct":
            # A class of msgspec can only exist if it is imported.
            convert = checked(
                kind, functools.partial(sys.modules["msgspec"].convert, type=kind, str_keys=True)
            )
            return unaltered(convert) if self._strict else convert
        if parsed.kind == "model":
            return self._model(parsed, kind)
        if not self._strict and hasattr(kind, "model_validate"):
            return self._constructor(parsed)
        # A dataclass of pydantic checks its limits itself, but not those of the other classes in it.
        is_validated = parsed.is_pydantic and not self._basic
        outer, self._limits = self._limits, self._wants_limits and not is_validated
        by_fields, self._limits = self._record(parsed), outer
        if not is_validated:
            return by_fields
        # Our readers come first, because pydantic would select a member of a union that loses data.
        return first_of(by_fields, self._model(parsed, sys.modules["pydantic"].TypeAdapter(kind)))

    def _model(self, parsed: Type, owner: Any) -> Reader:
        if not self._strict:
            return self._validator(parsed, owner).read
        # A strict model would refuse its own JSON, in which dates are texts and tuples are lists.
        validator = self._validator(parsed, owner, strict=False)
        has_other_keys = _validators.writes_other_keys(parsed)
        prepare = functools.partial(_validators.as_input, parsed) if has_other_keys else unchanged
        return unaltered(
            validator.read, prepare, has_code=checked(parsed, lambda _: "code" in validator.traits)
        )

    def _record(self, parsed: Type) -> Reader:
        kind, fields = parsed.origin, {field.name: field for field in parsed.fields}
        readers = {name: read_item(self.field, name, field) for name, field in fields.items()}
        required = {name for name, field in fields.items() if self._strict and field.default is NO_DEFAULT}
        ignored = {name for name, field in fields.items() if field.is_ignored}
        if self._strict and parsed.is_named_tuple:
            return lambda value: kind._make(_read_tuple(list(readers.values()), _require(value, list)))

        def create(items: dict[str, Any]) -> Any:
            named = {name: item for name, item in items.items() if name not in ignored}
            record = kind(
                **{fields[name].argument if name in fields else name: named[name] for name in named}
            )
            # The constructor may change fields, and it has done so on the other side already.
            for name, item in items.items() if self._strict else ():
                object.__setattr__(record, name, item)
            return record

        make = unchanged if parsed.is_typed_dict else checked(kind, create)

        def read(value: Any) -> Any:
            if parsed.is_named_tuple and isinstance(value, list):
                value = dict(zip(fields, value, strict=False))
            if not self._strict and not isinstance(value, dict):
                raise MisfitError(f"is not a valid {kind.__name__}: it is a {type(value).__name__}")
            if missing := required - _require(value, dict).keys():
                raise MisfitError(f"is not a valid {kind.__name__}: it lacks {', '.join(sorted(missing))}")
            kept = (name for name in value if self._strict or name not in ignored)
            return make({name: read_item(readers.get(name), name, value[name]) for name in kept})

        has_code = hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")
        return unaltered(read) if self._strict and has_code else read


def _require(value: Any, kind: type, *others: type) -> Any:
    if not isinstance(value, (kind, *others)):
        raise MisfitError(f"is of type {name_of(type(value))}, not {name_of(kind)}")
    return value


def _decoded(encoder: Any, text: str) -> Any:
    """The bytes of a type such as `Base64Bytes`, which a pool with typed results sends as text."""
    data = encoder.decode(text.encode())
    if encoder.encode(data) != text.encode():
        raise ValueError("it has another encoding")
    return data


def _read_tuple(readers: list[Reader | None], items: list[Any]) -> tuple[Any, ...]:
    if len(items) != len(readers):
        raise MisfitError(f"has {len(items)} items, not {len(readers)}")
    return tuple(read_item(readers[n], n, item) for n, item in enumerate(items))


def _lenient_literal(allowed: tuple[Any, ...]) -> Reader | None:
    """Converts to the members of enums, and text to numbers."""
    if all(choice is None or type(choice) in (str, bytes) for choice in allowed):
        return None
    exact = _literal(allowed)
    return first_of(exact, *(_chained(number, exact) for number in _scalars.READERS.values()))


def _chained(first: Reader, second: Reader) -> Reader:
    return lambda value: second(first(value))


def _literal(allowed: tuple[Any, ...]) -> Reader:
    def read(value: Any) -> Any:
        for choice in allowed:
            form = choice.value if isinstance(choice, Enum) else choice
            if type(form) is type(value) and form == value:
                return choice
            if not isinstance(form, _PLAIN) and is_sent_as(form, value):
                return choice
        raise MisfitError(f"is none of {', '.join(map(repr, allowed))}")

    return read
