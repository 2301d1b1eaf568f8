"""Tests of parameters that are annotated as numpy arrays."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, TypedDict

import numpy as np
import pytest
from numpy.typing import NDArray
from typing_extensions import TypeAliasType

from snakepit import testing
from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit.errors import Invalid
from tests.support.arguments import received, receiver
from tests.support.models import Page, Sample, returning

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
    for wrong in (5, None, "a", {"a": 1}):
        with pytest.raises(Invalid, match="argument given: expected a list"):
            received(np.ndarray, wrong)
    with pytest.raises(Invalid, match="argument given is not a valid ndarray: "):
        received(np.ndarray, [[1], [1, 2]])


Vector = NDArray[np.float32]
IMAGE = np.ones((2, 2), np.uint8)


class Batch(TypedDict):
    vectors: list[Vector]
    size: int


@dataclass
class Scan:
    image: np.ndarray
    extra: Any = None


@pytest.mark.parametrize(
    ("hint", "value", "pick"),
    [
        (Vector, [1.5], lambda x: x),
        (Vector, np.ones(2), lambda x: x),
        (Vector | None, [1], lambda x: x),
        (TypeAliasType("Embedding", Vector), [1], lambda x: x),
        (dict[str, list[Vector]], {"a": [[1]]}, lambda x: x["a"][0]),
        (Iterable[Vector], [[1]], lambda x: x[0]),
        (Batch, {"vectors": [[1]], "size": 1}, lambda x: x["vectors"][0]),
        (Page[Vector], {"items": [[1]]}, lambda x: x.items[0]),
        (Sample, {"sampleId": 1, "vector": [1]}, lambda x: x.vector),
    ],
)
def test_an_array_gets_the_dtype_of_its_annotation(hint: Any, value: Any, pick: Any) -> None:
    assert pick(received(hint, value)).dtype == np.float32


@pytest.mark.parametrize(
    ("dtype", "items"),
    [
        (np.uint8, [1.5, 300]),
        (np.float16, [70000, np.inf]),
        (np.float32, [1e300]),
        (np.datetime64, [1, 2]),
        (np.timedelta64, [1e12]),
        (np.str_, [1, 2]),
    ],
)
def test_an_array_keeps_values_that_the_dtype_cannot_hold(dtype: Any, items: Any) -> None:
    assert repr(received(NDArray[dtype], items)) == repr(np.array(items))


def test_an_infinity_is_no_overflow() -> None:
    assert received(Vector, [np.inf, np.nan, 0.1]).dtype == np.float32


def test_earlier_jobs_convert_only_the_arrays_of_some_types() -> None:
    def received(hint: Any, value: Any) -> Any:
        return receiver(hint, JobAttempt(safe_defaults=False))(value)

    batch = received(Batch, {"vectors": [[1]], "size": "007"})
    assert (batch["vectors"][0].dtype, batch["size"]) == (np.float32, "007")
    (scan,) = received(Page[Scan], {"items": [{"image": [1]}]}).items
    assert type(scan["image"]) is np.ndarray
    assert received(TypeAliasType("Embedding", Vector), np.ones(1)).dtype == np.float32


def test_nested_arrays_keep_the_dtypes_of_their_sender() -> None:
    arrays = [IMAGE, DATES, IMAGE.astype(np.float16)]
    assert repr(received(list[np.ndarray], arrays)) == repr(arrays)
    (scan,) = received(dict[str, Scan], {"a": Scan(IMAGE, IMAGE)}).values()
    assert (scan.image.dtype, type(scan.extra)) == (np.uint8, list)


def test_tensors(monkeypatch: pytest.MonkeyPatch) -> None:
    # torch is too large for the tests.
    class Tensor:
        __module__ = "torch"

        def __init__(self, data: Any, dtype: Any = None) -> None:
            self.data = np.array(data, dtype)
            self.dtype, self.shape = f"torch.{self.data.dtype}", self.data.shape

        def tolist(self) -> Any:
            return self.data.tolist()

        def detach(self) -> Any:
            return SimpleNamespace(cpu=lambda: SimpleNamespace(numpy=lambda: self.data))

    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(Tensor=Tensor, tensor=Tensor, uint8=np.uint8))
    for value in (IMAGE, Tensor(IMAGE)):
        assert received(Tensor, value).dtype == received(list[Tensor], [value])[0].dtype == "torch.uint8"
    for typed, expected in ((False, IMAGE.tolist()), (True, IMAGE)):
        with testing.connect([returning(Tensor, Tensor(IMAGE))], typed_results=typed) as client:
            assert repr(client.call("get").value) == repr(expected)
