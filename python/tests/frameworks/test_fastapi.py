"""With `typed_results`, a tool gives the same JSON as the same function in FastAPI."""

from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from pydantic import BaseModel, HttpUrl, RootModel, SecretStr

from snakepit import testing
from tests.support import models as m


class Account(BaseModel):
    key: SecretStr
    site: HttpUrl
    owner: m.User


ORDER = {
    "orderId": str(UUID(int=1)),
    "paidAt": datetime(2030, 1, 31, tzinfo=UTC).isoformat(),
    "took": 90,
    "price": "1.10",
    "levels": {"1": 2},
    "buyers": [{"userId": "1", "other": 2}],
}
STORED = m.Stored(userId=1)


def _both(function: Any, argument: Any = None) -> tuple[Any, Any]:
    app = FastAPI()
    app.post("/")(function)
    with TestClient(app) as web, testing.connect([function], typed_results=True) as client:
        arguments = {} if argument is None else {"x": argument}
        return client.call(function.__name__, **arguments).value, web.post("/", json=argument).json()


@pytest.mark.parametrize(
    ("hint", "argument"),
    [
        (m.User, {"userId": 1}),
        (m.Upload, {"data": "aGk="}),
        (m.Order, ORDER),
        (list[m.Order], [ORDER]),
        (m.Square, {"side": 2}),
        (m.Cat | m.Dog, {"kind": "dog", "age": "3"}),
        (m.Letter, {"body": "aGk=", "sentOn": "2030-01-31"}),
        (m.Point, {"x": "1.5", "day": "2030-01-31"}),
        (RootModel[dict[str, m.Level]], {"a": 1}),
        (Account, {"key": "k", "site": "https://example.org", "owner": {"userId": 1}}),
    ],
)
def test_a_returned_argument(hint: Any, argument: Any) -> None:
    ours, theirs = _both(m.echo_of(hint), argument)
    assert ours == theirs


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (m.User, STORED),
        (m.User, {"userId": 1, "hashed": "x"}),
        (dict[str, list[m.User | None]], {"a": [STORED, None]}),
        (m.Page[m.User], m.Page([STORED])),
        (m.Point, m.Located(1.0, m.DAY)),
        (m.Row, {"day": m.DAY, "hashed": "x"}),
        (m.Visit, m.Visit(day=m.DAY)),
        (m.Pair, (m.DAY, 1)),
    ],
)
def test_a_result(hint: Any, value: Any) -> None:
    ours, theirs = _both(m.returning(hint, value))
    assert ours == theirs
