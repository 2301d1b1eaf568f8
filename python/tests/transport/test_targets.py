"""Tests of the notation for addresses of nodes."""

from __future__ import annotations

import pytest

import snakepit
from snakepit._transport._targets import find_cluster


@pytest.mark.parametrize(
    ("endpoints", "expected"),
    [
        ("127.0.0.1:7001", ["127.0.0.1:7001"]),
        ("a:7001, 7002,b:7003,", ["a:7001", "a:7002", "b:7003"]),
        (["http://localhost:7001/", "[::1]:7001", "7002"], ["localhost:7001", "[::1]:7001", "[::1]:7002"]),
        ("unix:/run/x.sock", ["unix:/run/x.sock"]),
        ([], []),
    ],
)
def test_addresses_are_parsed(
    endpoints: str | list[str], expected: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SNAKEPIT_ENDPOINTS", raising=False)
    assert find_cluster(endpoints) == (expected, None)


@pytest.mark.parametrize(
    ("endpoints", "reason"),
    [
        ("127.0.0.1", "it has no port"),
        ("localhost", "it has no port"),
        ("[::1]", "it has no port"),
        ("7001", "it has no port"),
        ("::1", "needs brackets"),
        ("::1:7001", "needs brackets"),
        (":7001", "it has no host"),
        ("http://a:1/path", "its port is not"),
        ("a:0", "its port is not 1 to 65535"),
        ("a:x", "its port is not"),
        ("https://a:1", "TLS and tokens need a connection string"),
    ],
)
def test_invalid_addresses_are_refused(endpoints: str, reason: str) -> None:
    for connect in (snakepit.connect, snakepit.connect_async):
        with pytest.raises(snakepit.errors.Invalid) as caught:
            connect(endpoints)
        assert str(caught.value).startswith(f"{endpoints!r} is not the address of a node: ")
        assert reason in str(caught.value)
        assert str(caught.value).endswith("write HOST:PORT, for example 127.0.0.1:7001")
