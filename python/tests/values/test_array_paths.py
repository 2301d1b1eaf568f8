"""An array keeps its dtype and shape on every path."""

from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

from tests.support.tables import ARGUMENTS, CLASSES, RESULTS, Paths

SHAPES = arrays.array_shapes(max_dims=2, min_side=0, max_side=2)
NUMBERS = st.sampled_from(["bool", "uint8", "uint64", "int16", "int64", "float16", "float32", "float64"])
TIMES = st.sampled_from(["M8[D]", "M8[ns]", "m8[s]", "m8[us]"])
ARRAYS = (
    arrays.arrays(NUMBERS, SHAPES)
    | arrays.arrays("U3", SHAPES, elements=st.text("a1é", max_size=3))
    | arrays.arrays(object, SHAPES, elements=st.sampled_from([1, "a", None]))
    | st.builds(
        np.ndarray.astype, arrays.arrays("int64", SHAPES, elements=st.integers(-(10**6), 10**6)), TIMES
    )
)


@pytest.fixture(scope="module", params=[False, True], ids=["plain_results", "typed_results"])
def paths(request: pytest.FixtureRequest) -> Iterator[Paths]:
    found = Paths(np.ndarray, typed_results=request.param)
    with found.client:
        yield found


@pytest.mark.parametrize("path", [*RESULTS, *ARGUMENTS, *CLASSES])
@settings(max_examples=10)
@given(array=ARRAYS)
def test_array_is_equal(paths: Paths, path: str, array: Any) -> None:
    np.testing.assert_array_equal(paths.send(path, array), array, strict=True)
