"""Tests with tables of pandas: what a tool gets, and what its caller gets."""

from __future__ import annotations

import json
from typing import Any

import pandas as pd
import pytest

from snakepit import Content
from snakepit._values import _encoding, _tool_values
from snakepit.errors import Invalid
from tests.manual.examples import Block, examples_of
from tests.support.arguments import received

PLAIN = pd.DataFrame({"amount": [10, 20], "by": ["ada", "bob"]})
DAYS = pd.to_datetime(["2026-03-28T12:00", "2026-03-29T12:00", None])
SIZES = pd.CategoricalDtype(["small", "large", "huge"], ordered=True)
COLUMNS = pd.DataFrame(
    {
        "day": DAYS,
        "local": DAYS.tz_localize("Europe/Berlin"),
        "took": pd.to_timedelta([1.5, 0, None], unit="s"),
        "month": pd.period_range("2026-01", periods=3, freq="M"),
        "size": pd.Series(["large", None, "small"], dtype=SIZES),
        "id": pd.array([2**60 + 1, None, 3], dtype="Int64"),
        "small": pd.Series([1, 2, 3], dtype="int8"),
        "ratio": pd.Series([0.5, None, 1], dtype="float32"),
        "name": ["a", None, "5"],
        "done": [True, False, True],
        7: [1, 2, 3],
    }
)
FRAMES = {
    "plain": PLAIN,
    "columns": COLUMNS,
    "filtered": PLAIN[PLAIN["amount"] > 10],
    "repeated rows": pd.concat([COLUMNS, COLUMNS]),
    "repeated columns": pd.DataFrame([[1, "a"]], columns=["x", "x"]),
    "text labels": PLAIN.set_index(pd.Index(["10115", "20095"], name="zip")),
    "dates as labels": COLUMNS.set_index("local").iloc[:2],
    "two levels": PLAIN.groupby(["by", "amount"]).agg({"amount": ["min", "max"]}),
    "truth values": PLAIN.groupby(PLAIN["amount"] > 10)[["amount"]].sum(),
    "empty": COLUMNS.iloc[:0],
    "no columns": PLAIN[[]],
}


@pytest.mark.parametrize("frame", FRAMES.values(), ids=FRAMES.keys())
def test_tool_gets_the_same_table(frame: Any) -> None:
    pd.testing.assert_frame_equal(received(pd.DataFrame, frame), frame)
    pd.testing.assert_frame_equal(received(pd.DataFrame | None, frame), frame)


@pytest.mark.parametrize("name", [*COLUMNS.columns, "unnamed", "grouped"])
def test_tool_gets_the_same_series(name: Any) -> None:
    series = {
        "unnamed": pd.Series([1, 2], index=[0, 0]),
        "grouped": COLUMNS.groupby(["name", "small"]).size(),
    }.get(name, COLUMNS.get(name))
    pd.testing.assert_series_equal(received(pd.Series, series), series)


def test_tool_gets_the_same_index() -> None:
    for frame in FRAMES.values():
        for index in (frame.index, frame.columns):
            pd.testing.assert_index_equal(received(pd.Index, index), index, exact="equiv")


def test_other_callers_send_maps_and_lists() -> None:
    for value in (
        {"amount": {"0": 10, "1": 20}, "by": {"0": "ada", "1": "bob"}},
        {"amount": [10, 20], "by": ["ada", "bob"]},
        [{"amount": 10, "by": "ada"}, {"amount": 20, "by": "bob"}],
        PLAIN.to_dict(orient="tight"),
    ):
        pd.testing.assert_frame_equal(received(pd.DataFrame, value), PLAIN)
    assert received(pd.Series, [1, 2]).tolist() == [1, 2]
    assert received(pd.Index, ["a"]).tolist() == ["a"]
    with pytest.raises(Invalid, match=r"argument given: expected a .*, got text"):
        received(pd.DataFrame, "text")


def test_other_tools_get_maps() -> None:
    assert received(Any, PLAIN) == {"amount": {"0": 10, "1": 20}, "by": {"0": "ada", "1": "bob"}}
    assert type(received(dict[str, dict[str, Any]], PLAIN)) is dict


@examples_of("docs/reference/encoding.md", language="json")
def test_documented_forms(examples: list[Block]) -> None:
    table, content = (json.loads(block.text.replace("iVBORw0…", "iVBORw0KGgo=")) for block in examples)
    frame = pd.concat([pd.DataFrame({"amount": [amount]}) for amount in (10, 20)])
    assert _encoding.decode(*_tool_values.encode_result(frame)) == table
    encoded, _ = _encoding.encode(Content("A plot", Content.image(b"\x89PNG\r\n\x1a\n")))
    assert json.loads(encoded.value) == content


def test_caller_can_create_the_table_again() -> None:
    for frame in (pd.concat([PLAIN, PLAIN]), FRAMES["two levels"]):
        result = _encoding.decode(*_tool_values.encode_result(frame))
        again = pd.DataFrame.from_dict(json.loads(json.dumps(result)), orient="tight")
        assert again.values.tolist() == frame.values.tolist()
        assert again.index.tolist() == frame.index.tolist()
        assert again.columns.tolist() == frame.columns.tolist()
    assert _encoding.decode(*_tool_values.encode_result([pd.NA, pd.Period("2026-01")])) == [None, "2026-01"]
