"""What the JSON of a pandas or Polars table lacks: dtypes, the types of labels, and names.

The description is a map with the table's `type`, and with `inexact`, which names a part that can't be
restored, or is empty. It is stored with jobs and steps, so its format can only be extended. Results that were
stored before 0.11.0 have no `inexact`, and for Polars no `schema`.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from typing import Any, Final

from snakepit._values import _encoding, _pandas_tables, _polars_tables
from snakepit._values._table_columns import Description

# The key of the descriptions in the metadata of a result, chunk or item.
KEY: Final = "snakepit.tables"
NAMES: Final = frozenset(
    ("pandas.DataFrame", "pandas.Series", "pandas.Index", "polars.DataFrame", "polars.Series")
)


def name_of(value: object) -> str:
    """The member of `NAMES` that a value is an instance of; empty if it is no table."""
    for name in NAMES:
        library, _, kind = name.partition(".")
        # Another thread may still be importing the library.
        if isinstance(value, getattr(sys.modules.get(library), kind, ())):
            return name
    return ""


def describe(table: Any, get_sent: Callable[[], Any]) -> Description:
    """The description of a table. `get_sent` returns its decoded JSON, which most columns don't need."""
    name = name_of(table)
    try:
        if name.startswith("polars"):
            return {"type": name} | _polars_tables.describe(table, get_sent)
        return _pandas_tables.describe(table, name, get_sent)
    except Exception:
        # For example, a name or an unused category has no JSON form.
        return {"type": name, "inexact": "a name or category"}


def can_restore(description: Description) -> bool:
    """Whether a description has more than the table's type."""
    return "rows" in description or "schema" in description


def take_table(table: Any) -> tuple[Any, Description]:
    """The decoded JSON of a table, and its description. Raises MisfitError if a cell has no JSON form."""
    form = _encoding.as_received(table)
    return form, _encoding.as_received(describe(table, lambda: form))


def restore_table(form: Any, description: Description) -> Any:
    """The reverse of `take_table`. Inexact parts keep their JSON form. Raises MisfitError or ImportError."""
    if not can_restore(description):
        return form
    is_polars = description["type"].startswith("polars")
    importlib.import_module("polars" if is_polars else "pandas")
    return (_polars_tables if is_polars else _pandas_tables).restore(form, description)
