"""Tests of the forms of objects of other libraries. Small classes imitate those that are not installed."""

from __future__ import annotations

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from pydantic import BaseModel, SecretStr

from snakepit._values import _encoding, _tool_values, _unserializable
from snakepit.errors import Invalid


def sent(value: Any) -> Any:
    """The value as a caller gets it."""
    return _encoding.decode(*_tool_values.encode(value, name="result"))


class Attrs:
    """A class of attrs."""

    __attrs_attrs__ = (SimpleNamespace(name="x"), SimpleNamespace(name="_day"))

    def __init__(self) -> None:
        self.x, self._day = {1}, np.datetime64("2024-02-29")


class Struct:
    """A struct of msgspec, with other names in JSON."""

    __struct_fields__ = ("user_name",)
    __struct_encode_fields__ = ("userName",)
    __struct_config__ = SimpleNamespace(tag=None, tag_field=None)
    user_name = "ada"


class Cat(Struct):
    __struct_config__ = SimpleNamespace(tag="Cat", tag_field="type")


class Completions(dict[str, list[Any]]):
    def __len__(self) -> int:
        return len(next(iter(self.values())))


class Prediction:
    """A result of DSPy."""

    def __init__(self, **completions: list[Any]) -> None:
        self._completions = Completions(completions)

    @property
    def completions(self) -> Completions:
        return self._completions

    def items(self) -> list[tuple[str, Any]]:
        return [(name, values[0]) for name, values in self._completions.items()]

    def toDict(self) -> dict[str, Any]:
        return dict(self.items())


class Series:
    """A column of polars."""

    def to_list(self) -> list[int]:
        return [1, 2]


@pytest.mark.parametrize(
    ("value", "form"),
    [
        (Attrs(), {"x": [1], "_day": "2024-02-29"}),
        (Struct(), {"userName": "ada"}),
        ([Cat()], [{"type": "Cat", "userName": "ada"}]),
        (Prediction(answer=["a"]), {"answer": "a"}),
        (Prediction(answer=["a", "b"]), {"answer": "a", "completions": {"answer": ["a", "b"]}}),
        ({"a": Series()}, {"a": [1, 2]}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_object_has_its_fields(value: Any, form: Any) -> None:
    assert sent(value) == form


class Account(BaseModel):
    name: str
    key: SecretStr


class Response:
    def json(self) -> Any: ...


def test_errors_name_the_place_and_a_remedy() -> None:
    account = Account(name="ada", key=SecretStr("abc"))
    with pytest.raises(Invalid, match=r'^result\[0\]\["key"\] .*; leave it out.*get_secret_value\(\)$'):
        sent([account])
    with pytest.raises(Invalid, match=r"^result is of type .*Response, .*; call its method json\(\)$"):
        sent(Response())


@pytest.mark.parametrize(
    ("value", "form"),
    [
        (np.datetime64("2024-02-29T01:02:03.5", "ns"), "2024-02-29T01:02:03.500000"),
        (np.datetime64("2024-02-29T01:02:03.123456789"), "2024-02-29T01:02:03.123456789"),
        (np.datetime64("12024-02-29"), "12024-02-29"),
        (
            np.array(["2024-02-29T01:02:03.123456789", "NaT"], "M8[ns]"),
            ["2024-02-29T01:02:03.123456789", None],
        ),
        (np.array(["2024-02-29", "NaT"], "M8[D]"), ["2024-02-29", None]),
        (np.timedelta64(1, "ns"), 1e-9),
        (np.timedelta64(1500, "ms"), 1.5),
    ],
)
def test_dates_of_numpy_lose_nothing(value: Any, form: Any) -> None:
    assert sent(value) == form


@dataclass
class Labels:
    """An index of pandas."""

    labels: list[Any]
    names: tuple[str | None, ...] = (None,)

    @property
    def is_unique(self) -> bool:
        return len(set(self.labels)) == len(self.labels)

    @property
    def nlevels(self) -> int:
        return len(self.names)

    def tolist(self) -> list[Any]:
        return self.labels


class Table:
    """A frame of pandas with the same value in each column. `test_tables.py` has tests with the real ones."""

    def __init__(self, index: Labels, columns: Labels) -> None:
        self.index, self.columns = index, columns
        self.shape = len(index.labels), len(columns.labels)

    @property
    def iloc(self) -> Table:
        return self

    def __getitem__(self, place: object) -> Any:
        return np.arange(self.shape[0])

    def to_dict(self) -> dict[Any, Any]:
        return {column: dict(enumerate(range(self.shape[0]))) for column in self.columns.labels}


ROWS = Labels([0, 1])
REPEATED = Labels([0, 0])
LEVELS = Labels([("a", 1), ("a", 2)], ("x", "y"))


@pytest.mark.parametrize(
    ("index", "columns", "form"),
    [
        (ROWS, Labels(["n"]), {"n": {"0": 0, "1": 1}}),
        (REPEATED, Labels(["n"]), {"index": [0, 0], "columns": ["n"], "data": [[0], [1]]}),
        (ROWS, Labels(["n", "n"]), {"index": [0, 1], "columns": ["n", "n"], "data": [[0, 0], [1, 1]]}),
        (LEVELS, Labels(["n"]), {"index": [["a", 1], ["a", 2]], "columns": ["n"], "data": [[0], [1]]}),
        (ROWS, Labels([]), {"index": [0, 1], "columns": [], "data": [[], []]}),
    ],
)
def test_table_whose_labels_cannot_be_keys_has_lists(index: Labels, columns: Labels, form: Any) -> None:
    table = Table(index, columns)
    if "data" in form:
        form |= {"index_names": list(index.names), "column_names": list(columns.names)}
    assert sent([table]) == [form]
    assert sent(_unserializable.to_plain(table)) == form
