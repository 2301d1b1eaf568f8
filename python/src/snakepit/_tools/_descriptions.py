"""Lets the tables and arrays in arguments and results keep their dtypes between Python programs.

The sender lists them in metadata beside the unchanged JSON, as compressed JSON. A table's entry is
``[path, description]``, and an array's is ``[path, dtype, shape, is_for_all]``. A path has the positions in
nested maps and lists. The receiver creates only what its annotation asks for, before its readers run.
The entries are stored with jobs, so their format can only be extended.
"""

from __future__ import annotations

import base64
import contextlib
import copy
import functools
import importlib
import itertools
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping
from datetime import timedelta
from typing import Any, Final, NamedTuple

from snakepit._running import has_safe_defaults
from snakepit._tools import _arrays
from snakepit._tools._conversion import Reader
from snakepit._tools._types import Type
from snakepit._values import _detail_texts, _encoding, _forms, _models, _pandas_tables, _table_types
from snakepit._values._argument_types import DTYPES_PREFIX, TypedList, TypedMap
from snakepit._values._arrays import from_tensor, is_raw
from snakepit._values._misfit import MisfitError

# Followed by an argument's name, this is a key in the metadata of a call. Nodes leave it out of digests.
ARGUMENT_PREFIX: Final = f"{DTYPES_PREFIX}*tables:"
_JSON_BYTES_MAX: Final = 256 << 20
_DAMAGED: Final = "has a damaged description of its tables and arrays"
_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))

_Path = tuple[int, ...]
_Entry = list[Any]
# The types that a part of a value may have. None if they aren't known.
_Choices = list[Type] | None


class _Found(NamedTuple):
    path: _Path
    part: Any
    choices: _Choices
    # Whether a library has made JSON of it already. See `with_originals`.
    is_converted: bool


@functools.lru_cache(maxsize=4096)
def are_wanted(parsed: Type) -> bool:
    """Whether a type has a table or an array at any depth."""
    return "array" in parsed.kinds or _arrays.has_tables(parsed)


def has_any(objects: list[Any]) -> bool:
    """Whether one of these objects is a table or an array."""
    return any(map(_is_described, dict(zip(map(type, objects), objects, strict=True)).values()))


# --- the sender ---


def of_argument(value: Any, decode: Callable[[], Any], parsed: Type | None) -> str:
    """The metadata for an encoded argument, or an empty string. `decode` returns its JSON.

    Raises MisfitError if the parameter's type is known, and asks for a table that can't arrive exactly.
    """
    entries, get_sent = [], functools.cache(decode)
    for path, part, choices, _ in _find(value, None if parsed is None else _unwrapped(parsed), ()):
        entries.append(entry := _entry(path, part, get_sent))
        if choices and _table_types.name_of(part) in (one.name for one in choices):
            _require_exact(entry[1])
    return _to_text(entries)


def of_result(value: Any, decode: Callable[[], Any], types: list[Type], *, arrays: bool | None) -> str:
    """The same for the parts of a result that have these annotations.

    `arrays` is None if the JSON has markers for raw arrays, and True if every Python caller must get those.
    """
    entries, get_sent = [], functools.cache(decode)
    for path, part, _, is_converted in _find(value, [one for it in types for one in _unwrapped(it)], ()):
        if _table_types.name_of(part).startswith("pandas"):
            entries.append(_entry(path, _pandas_tables.without_unused_categories(part), get_sent))
        elif arrays is False or is_converted or not is_raw(from_tensor(part)):
            entries.append(_entry(path, part, get_sent))
    for path, part, _, is_converted in _find(value, None, ()) if arrays else ():
        if not is_converted and is_raw(from_tensor(part)):
            entries.append(_entry(path, part, get_sent, is_for_all=True))
    return _to_text(entries)


def model_form(kind: Any, model: Any) -> Any:
    """`_models.json_form` for a model with tables, which can still be described."""
    form = _models.json_form(kind, model, lambda value: _without_nat(_forms.form(value)))
    return with_originals(form, kind.__pydantic_serializer__.to_python(model, warnings=False))


def with_originals(form: Any, value: Any) -> Any:
    """The JSON that a library has made of a value, in which tables and arrays remember their originals."""

    def mark(sent: Any, entry: _Entry, *_: Any) -> Any:
        return _marked(sent, entry[1]) if isinstance(sent, (dict, list)) else sent

    # A serializer can move a table, whose JSON is then its author's concern.
    with contextlib.suppress(LookupError, TypeError):
        return _replace(form, [[it.path, it.part] for it in _find(value, None, ())], None, mark)
    return form


def _without_nat(form: Any) -> Any:
    """Replace missing times, on which pydantic fails because it takes them for a `datetime`."""
    if isinstance(form, dict):
        return {_without_nat(key): _without_nat(item) for key, item in form.items()}
    if type(form) in (list, tuple):
        return type(form)(map(_without_nat, form))
    return "NaT" if type(form).__name__ == "NaTType" else form


def _is_described(value: Any) -> bool:
    if type(value).__name__ not in ("ndarray", "Tensor", "Parameter"):
        return bool(_table_types.name_of(value))
    dtype = getattr(array := from_tensor(value), "dtype", None)
    return type(array).__module__ == "numpy" and array.ndim > 0 and dtype.kind in "biufSUOmM"  # type: ignore[union-attr]


def _find(value: Any, choices: _Choices, path: _Path) -> Iterator[_Found]:
    """The tables and arrays in a value that the choices ask for, in the order of its JSON."""
    if choices is not None and not any(map(are_wanted, choices)):
        return
    if is_converted := isinstance(value, (TypedMap, TypedList)):
        value = value.types
    if _is_described(value):
        is_table = bool(_table_types.name_of(value))
        if choices is None or any(
            it.name in _table_types.NAMES if is_table else it.kind == "array" for it in choices
        ):
            yield _Found(path, value, choices, is_converted)
    elif isinstance(value, (dict, list, tuple)):
        is_map, items = isinstance(value, dict), value.values() if isinstance(value, dict) else value
        pairs = () if _SCALARS.issuperset(map(type, items)) else zip(value, items, strict=True)
        for n, (key, item) in enumerate(pairs):
            if type(item) not in _SCALARS:
                yield from _find(item, _at(choices, str(key) if is_map else n), (*path, n))
    elif value is not None and not isinstance(value, (int, float, str, bytes, bytearray, memoryview)):
        # A pool can have placeholders for objects without a form.
        with contextlib.suppress(MisfitError):
            yield from _find(_forms.form(value), choices, path)


def _at(choices: _Choices, key: int | str) -> _Choices:
    return choices and [one for choice in choices for one in _unwrapped(choice.at(key))]


def _unwrapped(parsed: Type) -> list[Type]:
    """The choices of a type. A `RootModel` has the JSON of its value."""
    return [it for one in parsed.choices for it in ([one, *one.root.choices] if one.root else [one])]


def _entry(path: _Path, part: Any, get_sent: Callable[[], Any], *, is_for_all: bool = False) -> _Entry:
    if not _table_types.name_of(part):
        return [path, str(from_tensor(part).dtype), list(part.shape), is_for_all]

    @functools.cache
    def get_form() -> Any:
        form = get_sent()
        for n in path:
            form = next(itertools.islice(form.values(), n, None)) if isinstance(form, dict) else form[n]
        return form

    return [path, _table_types.describe(part, get_form)]


def _to_text(entries: list[_Entry]) -> str:
    # Clients of 0.10.0 stop reading at the first entry of an array.
    entries.sort(key=len)
    return base64.b64encode(zlib.compress(_encoding.encode_json(entries))).decode() if entries else ""


# --- the receiver ---


def create(parsed: Type, sent: Any, text: str) -> Any:
    """An argument's JSON with the described tables and arrays that its type asks for. Raises MisfitError."""
    return _replace(sent, _from_text(text), _unwrapped(parsed), _create) if are_wanted(parsed) else sent


def attach(sent: Any, metadata: Mapping[str, str], *, is_typed: bool) -> Any:
    """A decoded result with the arrays that all callers get. If `is_typed`, it keeps its descriptions."""
    if _table_types.KEY in metadata and isinstance(sent, (dict, list)):
        text = metadata[_table_types.KEY]
        # The result is still valid as JSON, also without numpy.
        with contextlib.suppress(ImportError, MisfitError):
            sent = _replace(sent, [it for it in _from_text(text) if it[3:] == [True]], None, _read_only_array)
        if is_typed and type(sent) in (dict, list):
            sent = _marked(sent, text)
    return _detail_texts.attach(sent, metadata) if is_typed else sent


def reader(parsed: Type, read: Reader) -> Reader:
    """The reader of a typed result, which first creates the parts that `attach` has a description of."""

    def read_described(value: Any) -> Any:
        if type(value) not in (TypedMap, TypedList):
            return read(value)
        return read(create(parsed, dict(value) if isinstance(value, dict) else list(value), value.types))

    return read_described


def _marked(sent: Any, types: Any) -> Any:
    marked = TypedMap(sent) if isinstance(sent, dict) else TypedList(sent)
    marked.types = types
    return marked


def _from_text(text: str) -> list[_Entry]:
    try:
        data = zlib.decompressobj().decompress(base64.b64decode(text), _JSON_BYTES_MAX)
        return sorted(
            ([list(path), *rest] for path, *rest in _encoding.decode_json(data)), key=lambda it: it[0]
        )
    except (ValueError, TypeError, zlib.error) as error:
        raise MisfitError(_DAMAGED) from error


def _replace(
    sent: Any,
    entries: list[_Entry],
    choices: _Choices,
    make: Callable[..., Any],
    depth: int = 0,
    *,
    in_model: bool = False,
) -> Any:
    """A copy of JSON in which `make` has converted the parts at the sorted paths of some entries."""
    in_model = in_model or any(one.kind == "model" for one in choices or ())
    if entries and len(entries[0][0]) == depth:
        return make(sent, entries[0], choices, in_model)
    if not entries or not isinstance(sent, (dict, list)):
        return sent
    sent, keys = copy.copy(sent), list(sent) if isinstance(sent, dict) else range(len(sent))
    for n, group in itertools.groupby(entries, lambda entry: entry[0][depth]):
        if not isinstance(n, int) or not 0 <= n < len(keys):
            raise MisfitError(_DAMAGED)
        key = keys[n]
        try:
            sent[key] = _replace(
                sent[key], list(group), _at(choices, key), make, depth + 1, in_model=in_model
            )
        except MisfitError as error:
            error.add_step(key)
            raise
    return sent


def _create(sent: Any, entry: _Entry, choices: list[Type], in_model: bool) -> Any:
    try:
        if len(entry) > 2:
            return _create_array(sent, entry, choices) if has_safe_defaults() else sent
        return _create_table(sent, entry[1], choices, in_model)
    except MisfitError:
        raise
    except Exception as error:
        raise MisfitError(_DAMAGED) from error


def _create_table(sent: Any, table: dict[str, Any], choices: list[Type], in_model: bool) -> Any:
    if table["type"] not in (one.name for one in choices):
        return sent
    if has_safe_defaults():
        _require_exact(table)
    # The step keys of a job that began before 0.11.0 depend on the library's guess, except in these tables.
    elif not (in_model and table["type"].startswith("pandas")):
        return sent
    try:
        return _table_types.restore_table(sent, table)
    except Exception:
        if "inexact" in table:
            raise
        # Results that were stored before 0.11.0 can have descriptions that never worked.
        return sent


def _require_exact(table: dict[str, Any]) -> None:
    if part := table.get("inexact"):
        hint = "convert it to standard types, or send the table as Parquet bytes"
        raise MisfitError(f"is a table, and {part} would change as JSON", hint)


def _create_array(sent: Any, entry: _Entry, choices: list[Type]) -> Any:
    for choice in choices if "numpy" in sys.modules and isinstance(sent, list) else ():
        if choice.kind == "array" and (make := _arrays.maker_of(choice)):
            dtype = _arrays.dtype_of(choice)
            # For another dtype, the readers decide whether the numbers may be converted.
            if dtype is None or sys.modules["numpy"].dtype(entry[1]).type is dtype:
                return make(_array(sent, entry))
    return sent


def _read_only_array(sent: Any, entry: _Entry, *_: Any) -> Any:
    (array := _array(sent, entry)).flags.writeable = False
    return array


def _array(sent: Any, entry: _Entry) -> Any:
    numpy = importlib.import_module("numpy")
    dtype, shape = numpy.dtype(entry[1]), entry[2]
    if dtype.kind == "O":
        for _ in shape[1:]:
            sent = itertools.chain.from_iterable(sent)
        # `array` would make further dimensions of cells that are lists.
        return numpy.fromiter(sent, dtype).reshape(shape)
    if dtype.kind == "m" and numpy.datetime_data(dtype)[0] not in ("Y", "M", "generic"):
        seconds = numpy.frompyfunc(_seconds, 1, 1)(numpy.array(sent, object))
        ticks = numpy.array(seconds.tolist(), float) * (numpy.timedelta64(1, "s") / numpy.ones((), dtype))
        with numpy.errstate(invalid="ignore"):  # NaN becomes a missing duration.
            return ticks.round().astype(dtype).reshape(shape)
    return numpy.array(sent, dtype).reshape(shape)


def _seconds(duration: Any) -> Any:
    """In the struct of a typed result, msgspec has written a duration in ISO 8601."""
    is_text = isinstance(duration, str)
    return sys.modules["msgspec"].convert(duration, timedelta).total_seconds() if is_text else duration
