"""With typed results, what `f(x: T) -> T` returns is a valid argument, and gives the same result again."""

from __future__ import annotations

import base64
import json
from collections import deque
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from jsonschema import Draft202012Validator
from numpy.typing import NDArray
from pydantic import Field

from snakepit import testing
from snakepit._offers.source import create_host
from snakepit._values import _encoding
from tests.support import models as m

_TEXTS = st.text(max_size=4)
_FLOATS = st.floats(allow_nan=False, allow_infinity=False)
_DURATIONS = st.timedeltas(timedelta(days=-999), timedelta(days=999))
_DECIMALS = st.decimals(allow_nan=False, allow_infinity=False)
_MOMENTS = st.datetimes(timezones=st.sampled_from([None, UTC]))
_LEVELS = st.sampled_from(m.Level)
_BYTES = st.binary(max_size=5)
_BASE64 = _BYTES.map(base64.b64encode)
_VECTORS = st.lists(st.floats(-9, 9, width=32), max_size=3).map(lambda items: np.array(items, np.float32))
_USERS = st.builds(m.User, userId=st.integers(), name=_TEXTS)

# Each type has a strategy for its values.
LEAVES: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (int, st.integers()),
    (float, _FLOATS),
    (str, _TEXTS),
    (bool, st.booleans()),
    (bytes, _BYTES),
    (date, st.dates()),
    (datetime, _MOMENTS),
    (time, st.times()),
    (timedelta, _DURATIONS),
    (Decimal, _DECIMALS),
    (UUID, st.uuids()),
    (m.Level, _LEVELS),
    (Literal["a", 1], st.sampled_from(["a", 1])),
    (frozenset[date], st.frozensets(st.dates(), max_size=3)),
    (dict[m.Level, date], st.dictionaries(_LEVELS, st.dates())),
    (NDArray[np.float32], _VECTORS),
    (m.User, _USERS),
    (m.Upload, st.builds(m.Upload, data=_BASE64)),
    (m.Photo, st.builds(m.Photo, raw=_BYTES, preview=_BASE64, shutter=_DURATIONS, taken=st.dates())),
    (m.Visit, st.builds(m.Visit, day=st.dates(), level=_LEVELS)),
    (m.Sample, st.builds(m.Sample, sampleId=st.integers(), vector=_VECTORS)),
    (m.Letter, st.builds(m.Letter, body=_BASE64, sentOn=st.dates())),
    (
        m.Order,
        st.builds(
            m.Order,
            orderId=st.uuids(),
            paidAt=st.none() | _MOMENTS,
            took=_DURATIONS,
            price=_DECIMALS,
            levels=st.dictionaries(st.integers(), _LEVELS, max_size=2),
            buyers=st.lists(_USERS, max_size=2),
        ),
    ),
    (
        Annotated[m.Cat | m.Dog, Field(discriminator="kind")],
        st.just(m.Cat(kind="cat")) | st.builds(m.Dog, kind=st.just("dog"), age=st.integers()),
    ),
    (m.Point, st.builds(m.Point, _FLOATS, st.none() | st.dates())),
    (m.Page[m.User], st.builds(m.Page, st.lists(_USERS, max_size=2))),
    (m.Trial, st.builds(m.Trial, _FLOATS, _DURATIONS)),
    (m.Event, st.builds(m.Event, st.dates(), _DURATIONS, _BYTES)),
    (m.Pair, st.builds(m.Pair, st.dates(), _LEVELS)),
    (m.Row, st.fixed_dictionaries({"day": st.dates()}, optional={"note": _TEXTS})),
]


def _containers(hint: Any, values: st.SearchStrategy[Any]) -> list[tuple[Any, st.SearchStrategy[Any]]]:
    lists = st.lists(values, max_size=2)
    return [
        (hint, values),
        (list[hint], lists),
        (deque[hint], lists.map(deque)),
        (dict[str, hint | None], st.dictionaries(_TEXTS, st.none() | values, max_size=2)),
        (tuple[int, hint], st.tuples(st.integers(), values)),
    ]


def _over_http(value: Any) -> Any:
    def convert(part: Any) -> Any:
        return base64.b64encode(part).decode() if isinstance(part, bytes) else part.tolist()

    return json.loads(json.dumps(value, default=convert))


def _check(hint: Any, values: st.SearchStrategy[Any]) -> None:
    echo, returned = m.echo_of(hint), []

    def get() -> Any:
        return returned[-1]

    get.__annotations__ = {"return": hint}
    (spec,) = create_host([echo], slots=1, typed_results=True).specs
    takes = Draft202012Validator(json.loads(spec.input_schema_json))
    gives = Draft202012Validator(json.loads(spec.output_schema_json))

    @settings(max_examples=5, deadline=None)
    @given(values)
    def check(value: Any) -> None:
        returned.append(value)
        first = client.call("get").value
        second = client.call("echo", x=first).value
        assert _encoding.encode_json(second) == _encoding.encode_json(first)
        gives.validate(_over_http(first))
        takes.validate({"x": _over_http(first)})
        # A typed call gets an object that is sent in the same way.
        returned.append(client.call(get).value)
        assert _encoding.encode_json(client.call("get").value) == _encoding.encode_json(first)

    with testing.connect([get, echo], typed_results=True) as client:
        check()


@pytest.mark.parametrize("leaf", LEAVES, ids=[str(hint)[-30:] for hint, _ in LEAVES])
def test_a_result_is_a_valid_argument(leaf: Any) -> None:
    for hint, values in _containers(*leaf):
        _check(hint, values)
