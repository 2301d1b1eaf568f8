"""Tests of arrays as values of variables, which are sent raw and bit-exact, and of harmless pickles."""

from __future__ import annotations

import contextlib
import json
import os
import pickle
from array import array
from collections.abc import Iterator
from typing import Any as Value

import numpy as np
import pytest
from google.protobuf.any_pb2 import Any
from hypothesis import given
from hypothesis import strategies as st

import snakepit
from snakepit._values import _arrays, _encoding, _tool_values
from snakepit._values._codec import Codec
from snakepit.errors import Invalid
from tests.support.fake_node import FakeNode

CODEC = Codec()
SHAPES = st.lists(st.integers(0, 4), min_size=1, max_size=4)


@pytest.fixture
def session(node: FakeNode) -> Iterator[snakepit.Session]:
    with snakepit.connect(f"unix:{node.socket}") as client:
        yield client.create_session("s2")


@given(st.sampled_from(sorted(_arrays.DTYPES)), SHAPES, st.data(), st.booleans(), st.booleans())
def test_arrays_are_preserved_exactly(
    dtype: str, shape: list[int], data: st.DataObject, big_endian: bool, transposed: bool
) -> None:
    size = int(np.prod(shape)) * np.dtype(dtype).itemsize
    content = data.draw(st.binary(min_size=size, max_size=size))
    if dtype == "bool":
        content = bytes(byte & 1 for byte in content)
    value = np.frombuffer(content, dtype).reshape(shape)
    if big_endian:
        # Compare bytes, because a conversion by value could change a NaN.
        value = value.byteswap().view(value.dtype.newbyteorder(">"))
    if transposed:
        value = value.T
    encoded, payload = CODEC.encode(value)
    decoded = CODEC.decode(Any.FromString(encoded.SerializeToString()), payload)
    assert (decoded.dtype.name, decoded.shape, decoded.flags.writeable) == (dtype, value.shape, False)
    expected = value.byteswap().view(value.dtype.newbyteorder("<")) if big_endian else value
    assert decoded.tobytes() == expected.tobytes()


def test_encoded_form() -> None:
    value = np.array([[1, 2, 3], [4, 5, 6]], dtype=np.float32)
    encoded, payload = CODEC.encode(value)
    assert encoded.type_url == "type.googleapis.com/snakepit.tensor.binary"
    description = {"type": "tensor", "dtype": "float32", "shape": [2, 3], "binary_format": "raw"}
    assert json.loads(encoded.value) == description
    assert payload == value.tobytes()
    encoded, _ = CODEC.encode(np.array([1.0]), "embedding")
    assert encoded.type_url == "type.googleapis.com/snakepit.embedding.binary"


@pytest.mark.parametrize(
    ("value", "dtype", "expected"),
    [
        (array("d", [1.5, 2.5]), "float64", [1.5, 2.5]),
        (array("l", [1, -2]), "int64", [1, -2]),
        (array("B", b"ab"), "uint8", [97, 98]),
        (memoryview(array("f", [0.5])), "float32", [0.5]),
        (memoryview(bytes(range(6))).cast("B", (2, 3)), "uint8", [[0, 1, 2], [3, 4, 5]]),
    ],
)
def test_arrays_of_the_standard_library(value: Value, dtype: str, expected: Value) -> None:
    decoded = CODEC.decode(*CODEC.encode(value))
    assert (decoded.dtype.name, decoded.tolist()) == (dtype, expected)


def test_other_values_are_not_arrays() -> None:
    assert CODEC.decode(*CODEC.encode(np.float32(0.5))) == 0.5
    assert CODEC.decode(*CODEC.encode(np.array(3))) == 3
    assert CODEC.decode(*CODEC.encode(np.array(["a", "b"]))) == ["a", "b"]
    assert CODEC.decode(*CODEC.encode(memoryview(b"ab"))) == b"ab"
    assert CODEC.decode(*CODEC.encode({"x": np.arange(2)})) == {"x": [0, 1]}
    assert CODEC.decode(*CODEC.encode(np.arange(2), "list")) == [0, 1]
    # Values that are not recognised become lists.
    assert _encoding.decode(*_encoding.encode(np.arange(2))) == [0, 1]


def test_tensor_from_lists() -> None:
    encoded, payload = CODEC.encode([[1, 2], [3, 4]], "tensor")
    assert json.loads(encoded.value) == {"shape": [2, 2], "data": [[1, 2], [3, 4]]}
    assert (encoded.type_url, payload) == ("type.googleapis.com/snakepit.tensor", None)
    with pytest.raises(Invalid, match="different lengths"):
        CODEC.encode([[1], [2, 3]], "tensor")


@given(st.sampled_from(sorted(_arrays.DTYPES)), SHAPES, st.data())
def test_arrays_as_arguments_and_results(dtype: str, shape: list[int], data: st.DataObject) -> None:
    size = int(np.prod(shape)) * np.dtype(dtype).itemsize
    content = data.draw(st.binary(min_size=size, max_size=size))
    if dtype == "bool":
        content = bytes(byte & 1 for byte in content)
    value = np.frombuffer(content, dtype).reshape(shape)
    encoded, payload = _tool_values.encode(value)
    assert encoded.type_url.endswith("snakepit.list.binary")
    decoded = _tool_values.decode(encoded, payload)
    assert (decoded.dtype.name, decoded.shape, decoded.tobytes()) == (dtype, value.shape, content)
    # Receivers that do not accept raw arrays get what numpy's `tolist` returns.
    as_lists = _tool_values.decode(encoded, payload, as_lists=True)
    assert repr(as_lists) == repr(value.tolist())
    assert repr(_encoding.decode(encoded, payload)) == repr(value.tolist())


def test_other_arguments_are_not_arrays() -> None:
    for value in (None, 1, "a", [1, [2]], {"a": 1.5}, b"ab"):
        assert _tool_values.decode(*_tool_values.encode(value)) == value
    assert _tool_values.decode(*_tool_values.encode(memoryview(b"ab"))) == b"ab"
    assert _tool_values.decode(*_tool_values.encode(array("d", [0.5]))).dtype == np.float64
    assert _tool_values.decode(*_tool_values.encode(np.float32(0.5))) == 0.5
    assert _tool_values.decode(*_tool_values.encode(np.array(["a"]))) == ["a"]
    description = {"type": "list", "dtype": "int8", "shape": [10**9, 0], "binary_format": "raw"}
    endless = Any(type_url="type.googleapis.com/snakepit.list.binary", value=json.dumps(description).encode())
    with pytest.raises(Invalid, match="lists"):
        _tool_values.decode(endless, as_lists=True)


def test_arrays_as_variables(session: snakepit.Session) -> None:
    value = np.linspace(0, 1, 5, dtype=np.float16)
    session["t"] = value
    assert session.variable("t").type == "tensor"
    assert session["t"].dtype == np.float16
    np.testing.assert_array_equal(session["t"], value)
    session.register("e", value, type="embedding")
    session.update({"e": value * 2, "t": value[::-1]})
    variables = session.get_many("e", "t")
    np.testing.assert_array_equal(variables["e"], value * 2)
    np.testing.assert_array_equal(variables["t"], value[::-1])
    assert [version.value.shape for version in session.history("e")] == [(5,), (5,)]
    document = session.export()
    assert document["variables"][0]["value"]["json"]["dtype"] == "float16"


def test_without_numpy_arrays_are_lists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_arrays, "_numpy", lambda: None)
    for dtype in _arrays.DTYPES:
        value = np.array([[0, 1]], dtype=dtype)
        assert CODEC.decode(*CODEC.encode(value)) == {"shape": [1, 2], "data": [0, 1]}
        assert CODEC.decode(*CODEC.encode(value[0], "embedding")) == [0, 1]


def _pickled(value: Value, kind: str = "tensor") -> tuple[Any, bytes]:
    description = {"type": kind, "dtype": "float32", "shape": [2, 1], "binary_format": "pickle"}
    url = f"type.googleapis.com/snakepit.{kind}.binary"
    return Any(type_url=url, value=json.dumps(description).encode()), pickle.dumps(value)


class Evil:
    def __reduce__(self) -> Value:
        return os.mkdir, ("/tmp/evil",)


def test_pickles_are_refused_by_default() -> None:
    with pytest.raises(Invalid, match="pickle"):
        CODEC.decode(*_pickled([[1.0], [2.0]]))
    allowed = Codec(allow_pickle=True)
    assert allowed.decode(*_pickled([[1.0], [2.0]])) == {"shape": [2, 1], "data": [[1.0], [2.0]]}
    assert allowed.decode(*_pickled((1, 2.5, True), "embedding")) == [1, 2.5, True]
    np.testing.assert_array_equal(allowed.decode(*CODEC.encode(np.arange(3))), np.arange(3))


@pytest.mark.parametrize("value", [Evil(), np.arange(3), {"a": 1}, "text", [None], [[b"x"]], 1j])
def test_only_lists_of_numbers_are_unpickled(value: Value) -> None:
    with pytest.raises(Invalid, match="pickle"):
        Codec(allow_pickle=True).decode(*_pickled(value))


@given(st.binary())
def test_random_pickles_do_not_crash(payload: bytes) -> None:
    description, _ = _pickled([])
    with contextlib.suppress(Invalid):
        Codec(allow_pickle=True).decode(description, payload)


@pytest.mark.parametrize(
    ("shape", "payload"),
    [([0, 10**30], b""), ([1] * 65, b"1"), ([-1], b""), ("2", b"22"), ([3], b"12")],
)
def test_impossible_shapes_are_refused(shape: Value, payload: bytes) -> None:
    description = {"type": "tensor", "dtype": "uint8", "shape": shape, "binary_format": "raw"}
    url = "type.googleapis.com/snakepit.tensor.binary"
    with pytest.raises(Invalid):
        CODEC.decode(Any(type_url=url, value=json.dumps(description).encode()), payload)
