"""Tests of {{name}}, without a cluster. Run `pytest` in this file's directory."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from snakepit import Client, testing


@pytest.fixture
def client() -> Iterator[Client]:
    """Run the tools in this process, like a worker would, with in-memory sessions."""
    with testing.connect({{source}}) as client:
        yield client


def test_greet(client: Client) -> None:
    assert client.call("greet", name="ada").value == {"text": "hello ada"}
    assert client.call("greet", name="ada", loud=True).value == {"text": "HELLO ADA"}


def test_add_up_keeps_its_total_in_the_session(client: Client) -> None:
    session = client.create_session("test")
    assert client.call("add_up", session, amount=2.5).value == 2.5
    assert client.call("add_up", session, amount=1.5).value == 4.0
    assert session["total"] == 4.0


def test_count(client: Client) -> None:
    assert list(client.stream("count", to=3)) == [{"number": 1}, {"number": 2}, {"number": 3}]
