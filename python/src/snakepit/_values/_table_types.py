"""What the JSON of the tables in a result lacks: dtypes, the types of labels, and names.

A worker sends this description as metadata beside the unchanged JSON, and only typed calls read it. It is
stored with the results of jobs, so its format can only be extended.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import sys
import zlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from snakepit._values import _encoding, _forms, _models, _table_columns, _tables
from snakepit._values._argument_types import TypedList, TypedMap
from snakepit._values._table_columns import Description

# The key in the metadata of a result or chunk.
KEY: Final = "snakepit.tables"
NAMES: Final = frozenset(
    ("pandas.DataFrame", "pandas.Series", "pandas.Index", "polars.DataFrame", "polars.Series")
)
# A stored response may exceed the limit for a value by 64 KiB, half of which is for the tool's output.
BYTES_MAX: Final = 16 << 10
_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))

# The positions that lead to a table in nested maps and lists.
Path = tuple[int, ...]


class Described(NamedTuple):
    """The `types` of a table's JSON in a result. `source` names that result in warnings."""

    table: Description
    source: str


def name_of(value: object) -> str:
    """The member of `NAMES` that a value is an instance of; empty if it is no table."""
    for name in NAMES:
        library, _, kind = name.partition(".")
        # Another thread may still be importing the library.
        if isinstance(value, getattr(sys.modules.get(library), kind, ())):
            return name
    return ""


def find(value: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """The tables in a value that has been encoded without an error."""
    if type(value) in _SCALARS or not ("pandas" in sys.modules or "polars" in sys.modules):
        return
    if isinstance(value, (TypedMap, TypedList)) and name_of(value.types):
        # `model_form` has converted it already.
        value = value.types
    kind: Any = type(value)
    # Dumping other models again would only cost time.
    is_model = hasattr(kind, "__pydantic_root_model__") and "arbitrary" in _models.traits(kind)
    if is_model or dataclasses.is_dataclass(kind) or hasattr(kind, "__attrs_attrs__"):
        value = _forms.form(value)
    if isinstance(value, (list, tuple, deque, Mapping)):
        items = value.values() if isinstance(value, Mapping) else value
        if not _SCALARS.issuperset(map(type, items)):
            for n, item in enumerate(items):
                yield from find(item, (*path, n))
    elif name_of(value):
        yield path, value


def at(sent: Any, path: Path) -> Any:
    """The part of decoded JSON at a path."""
    for n in path:
        sent = list(sent.values())[n] if isinstance(sent, dict) else sent[n]
    return sent


def model_form(kind: Any, model: Any) -> Any:
    """`_models.json_form` for a model with tables. `find` still finds them in it."""
    root = [_models.json_form(kind, model, lambda value: _without_nat(_forms.form(value)))]
    # The result is still valid without their description.
    with contextlib.suppress(Exception):
        for path, table in find(kind.__pydantic_serializer__.to_python(model, warnings=False)):
            _set_types(root, path, table)
    return root[0]


def _without_nat(form: Any) -> Any:
    """Replace missing times, on which pydantic fails because it takes them for a `datetime`."""
    if isinstance(form, dict):
        return {_without_nat(key): _without_nat(item) for key, item in form.items()}
    if type(form) in (list, tuple):
        return type(form)(map(_without_nat, form))
    return "NaT" if type(form).__name__ == "NaTType" else form


def _set_types(root: list[Any], path: Path, types: Any) -> None:
    """Set the `types` of the JSON at a path in the only item of `root`."""
    steps: Path = (0, *path)
    parent, last = at(root, steps[:-1]), steps[-1]
    key = list(parent)[last] if isinstance(parent, dict) else last
    if isinstance(part := parent[key], (dict, list)):
        parent[key] = TypedMap(part) if isinstance(part, dict) else TypedList(part)
        parent[key].types = types


def describe(value: object, decode: Callable[[], Any], is_wanted: Callable[[Any, Path], bool]) -> str:
    """The description of a value's tables; empty if it has none, or too many.

    `decode` returns the value's JSON. `is_wanted` gets that, and the path of a table.
    """
    # The result is still valid without it.
    with contextlib.suppress(Exception):
        if not (found := list(find(value))):
            return ""
        sent = decode()
        if not (found := [(path, table) for path, table in found if is_wanted(sent, path)]):
            return ""
        for patches in (True, False):
            tables = [(path, _describe(table, at(sent, path), patches)) for path, table in found]
            text = base64.b64encode(zlib.compress(_encoding.encode_json(tables))).decode()
            if len(text) <= BYTES_MAX:
                return text
    return ""


def attach(sent: Any, metadata: Mapping[str, str], source: str) -> Any:
    """Give the JSON of each table in a decoded result its `types`, for the reader of a typed call."""
    # The limit also bounds the decompressed size, whatever a worker sends.
    if KEY not in metadata or len(metadata[KEY]) > BYTES_MAX or not isinstance(sent, (dict, list)):
        return sent
    root = [sent]
    # The result is still valid without it.
    with contextlib.suppress(Exception):
        for path, table in _encoding.decode_json(zlib.decompress(base64.b64decode(metadata[KEY]))):
            _set_types(root, path, Described(table, source))
    return root[0]


def restore(sent: Any, table: Description) -> tuple[Any, list[int | None]]:
    """A pandas table, and the positions of the columns that differ from its original. None means labels."""
    pandas = sys.modules["pandas"]
    changed: list[int | None] = []

    def column(cells: list[Any], described: Description, position: int | None = None) -> Any:
        categories = described.get("categories")
        if "lossy" in described or (isinstance(categories, dict) and "lossy" in categories):
            changed.append(position)
        try:
            return _table_columns.restore(cells, described)
        except Exception:
            # The two sides can also differ in their libraries, such as pyarrow.
            changed.append(position)
            return pandas.Series(cells, dtype=object)

    def index(labels: list[Any], described: Description) -> Any:
        by_level = _by_level(labels, len(described["levels"]), described["is_multi"])
        levels = list(map(_table_columns.as_index, map(column, by_level, described["levels"])))
        restored = pandas.MultiIndex.from_arrays(levels) if described["is_multi"] else levels[0]
        restored.names = column(described["names"]["cells"], described["names"]).tolist()
        if described["freq"]:
            try:
                restored.freq = described["freq"]
            except ValueError:
                # Its name is not enough for a custom frequency.
                changed.append(None)
        return restored

    rows, labels, cells = _parts(sent, table)
    if table["type"] == "pandas.Index":
        return index(rows, table["rows"]), changed
    columns = list(map(column, cells, table["cells"], range(len(cells))))
    if table["type"] == "pandas.Series":
        [restored] = columns
        [restored.name] = column(table["name"]["cells"], table["name"])
    else:
        restored = pandas.concat(columns, axis=1) if columns else pandas.DataFrame(index=range(len(rows)))
        # The copy is consolidated. pandas warns when a column is added to a fragmented frame.
        restored = restored.copy()
        restored.columns = index(labels, table["columns"])
    restored.index = index(rows, table["rows"])
    return restored, changed


def polars_dtypes(table: Any) -> list[str]:
    """The names of the dtypes of a Polars frame or series."""
    return [str(dtype) for dtype in getattr(table, "dtypes", None) or [getattr(table, "dtype", "")]]


def _describe(table: Any, sent: Any, patches: bool) -> Description:
    name = name_of(table)
    if name.startswith("polars"):
        return {"type": name, "dtypes": polars_dtypes(table)}
    described: Description = {"type": name, "is_tight": _tables.needs_lists(table)}
    rows, labels, cells = _parts(sent, described)
    if name == "pandas.Index":
        return described | {"rows": _describe_index(table, rows, False, patches)}
    are_keys = not described["is_tight"]
    described["rows"] = _describe_index(table.index, rows, are_keys, patches)
    if name == "pandas.Series":
        columns, described["name"] = [table], _pack_names([table.name])
    else:
        columns = [column for _, column in table.items()]
        described["columns"] = _describe_index(table.columns, labels, are_keys, patches)
    described["cells"] = [
        _table_columns.describe(*pair, patches=patches) for pair in zip(columns, cells, strict=True)
    ]
    return described


def _describe_index(index: Any, labels: list[Any], are_keys: bool, patches: bool) -> Description:
    is_multi = isinstance(index, sys.modules["pandas"].MultiIndex)
    levels = [
        _table_columns.describe(index.get_level_values(n), level, are_keys=are_keys, patches=patches)
        for n, level in enumerate(_by_level(labels, index.nlevels, is_multi))
    ]
    freq = index.freqstr if index.dtype.kind in "mM" and hasattr(index, "freqstr") else None
    return {"levels": levels, "is_multi": is_multi, "names": _pack_names(list(index.names)), "freq": freq}


def _pack_names(names: list[Any]) -> Description:
    return _table_columns.pack(sys.modules["pandas"].Series(names, dtype=object))


def _by_level(labels: list[Any], count: int, is_multi: bool) -> list[list[Any]]:
    return [[label[n] for label in labels] for n in range(count)] if is_multi else [labels]


def _parts(sent: Any, table: Description) -> tuple[list[Any], list[Any], list[list[Any]]]:
    """The row labels, the column labels and the columns in the JSON of a table."""
    if table["type"] == "pandas.Index":
        return list(sent), [], []
    if table["is_tight"]:
        columns = [[row[n] for row in sent["data"]] for n in range(len(sent["columns"]))]
        return sent["index"], sent["columns"], columns
    maps = [sent] if table["type"] == "pandas.Series" else list(sent.values())
    return list(maps[0]) if maps else [], list(sent), [list(column.values()) for column in maps]
