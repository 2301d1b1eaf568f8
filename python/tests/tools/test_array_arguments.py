"""Tests of parameters that are annotated as numpy arrays."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

from snakepit.errors import Invalid
from tests.support.arguments import received

DATES = np.array(["2026-02-28T01:02:03.123456789", "NaT"], "M8[ns]")


@pytest.mark.parametrize(
    "array",
    [
        np.array([[1, 2]], np.int8),
        np.array([0.5, np.nan], np.float16),
        np.array(["a", "bc"]),
        np.array([1, "a", None], object),
        DATES,
        DATES.astype("M8[D]"),
        np.array([1500, "NaT"], "m8[ms]"),
        np.array([], "M8[s]"),
    ],
    ids=lambda array: str(array.dtype),
)
def test_tool_gets_the_same_array(array: Any) -> None:
    for hint in (np.ndarray, NDArray[Any], np.ndarray | None):
        argument = received(hint, array)
        assert argument.dtype == array.dtype
        np.testing.assert_array_equal(argument, array)


def test_lists_become_arrays() -> None:
    array = received(np.ndarray, [[1, 2], [3, 4]])
    assert (array.dtype, array.sum()) == (np.int64, 10)
    assert received(list[np.ndarray], [[1, 2]])[0].max() == 2
    for value in (5, None, {"a": 1}):
        assert received(np.ndarray, value) == value
    for wrong in ("a", [[1], [1, 2]]):
        with pytest.raises(Invalid, match="argument given is not a valid ndarray: "):
            received(np.ndarray, wrong)
