"""Tests of connection strings with servers that use TLS, on the loopback address."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import errors
from tests.support import offered_tools, surfaces
from tests.support.authority import LOCALHOST, Authority
from tests.support.fake_node import FakeNode
from tests.support.waiting import FOREVER_S, WAIT_S, growing_limits

TOKEN = "sp_ann_4K2NczG6e1G"
BEARER = f"Bearer {TOKEN}"
pytestmark = pytest.mark.usefixtures("transport")


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority()


@pytest.fixture(scope="module")
def node(authority: Authority) -> Iterator[FakeNode]:
    """A node as clients with the public key expect it."""
    node = FakeNode(tls=authority.credentials())
    # Offers have no token of the worker's protocol.
    node.token = ""
    yield node
    node.close()


@pytest.fixture(scope="module")
def proxy(authority: Authority) -> Iterator[FakeNode]:
    """A node behind a certificate for its address."""
    node = FakeNode(tls=authority.credentials(address=LOCALHOST))
    yield node
    node.close()


@pytest.fixture(params=["sync", "async"])
def client(request: pytest.FixtureRequest, node: FakeNode, authority: Authority) -> Iterator[Any]:
    string = f"snakepit://{TOKEN}@127.0.0.1:{node.port}/?key={authority.key}"
    yield from surfaces.connect(request.param, string, timeout_s=WAIT_S)


def test_all_requests_have_the_token(client: Any, node: FakeNode) -> None:
    node.bridge.metadata.clear()
    session = client.create_session("tls")
    session.put("x", 1)
    with session.watch("x") as updates:
        assert next(updates).value == 1
    methods = {method for method, _ in node.bridge.metadata}
    assert {"InitializeSession", "WatchVariables"} <= methods
    assert {headers["authorization"] for _, headers in node.bridge.metadata} == {BEARER}


def test_large_message(client: Any) -> None:
    text = "0123456789abcdefg" * 200_000
    # pytest would need very long to show a difference.
    is_equal = client.ping(text) == text
    assert is_equal


def test_client_refuses_a_node_with_another_key(node: FakeNode) -> None:
    string = f"snakepit://{TOKEN}@127.0.0.1:{node.port}/?key={Authority().key}"
    node.bridge.metadata.clear()
    for surface in ("sync", "async"):
        for client in surfaces.connect(surface, string):
            # Without a time limit, it would retry for 30 s.
            with pytest.raises(errors.Unavailable, match="certificate does not match") as caught:
                client.ping()
            assert not caught.value.maybe_done
    assert not node.bridge.metadata


@pytest.mark.parametrize(("year", "problem"), [(3000, "is not yet valid"), (1980, "has expired")])
def test_a_wrong_time_is_not_taken_for_a_wrong_key(year: int, problem: str) -> None:
    authority = Authority(valid=(datetime(year, 1, 1), datetime(year + 1, 1, 1)))
    node = FakeNode(tls=authority.credentials())
    try:
        with (
            snakepit.connect(f"snakepit://127.0.0.1:{node.port}/?key={authority.key}") as client,
            pytest.raises(errors.Unavailable, match=f"^according to this machine's clock, .* {problem};"),
        ):
            client.ping()
    finally:
        node.close()


def test_another_node_may_have_the_right_key(node: FakeNode, authority: Authority) -> None:
    other = FakeNode(tls=Authority().credentials())
    try:
        string = f"snakepit://127.0.0.1:{other.port},{node.port}/?key={authority.key}"
        with snakepit.connect(string) as client:
            assert client.ping("x") == "x"
        assert "authorization" not in node.bridge.metadata[-1][1]
    finally:
        other.close()


def test_offered_tools(node: FakeNode, authority: Authority) -> None:
    string = f"snakepit://{TOKEN}@127.0.0.1:{node.port}/?key={authority.key}"
    with snakepit.serve([offered_tools.double, offered_tools.keep], string, name="outside") as service:
        assert service.nodes == [7]
        link = node.links.get(timeout=WAIT_S)
        assert link.headers["authorization"] == BEARER
        assert link.ask("double", value=2) == 4
        node.bridge.metadata.clear()
        # This tool sends requests of its own.
        assert link.value(link.call("keep", session="s1", name="x", value=2.5)) == 2.5
        assert node.bridge.metadata
        for _, headers in node.bridge.metadata:
            assert headers["authorization"] == BEARER
            assert headers["x-snakepit-call-token"].startswith("token-")
        link.hang_up()


def test_tools_are_not_offered_to_a_node_with_another_key(node: FakeNode) -> None:
    string = f"snakepit://{TOKEN}@127.0.0.1:{node.port}/?key={Authority().key}"
    began = time.monotonic()
    # The whole message: it has no text of gRPC.
    with pytest.raises(errors.Unavailable, match=r"^the node's certificate does not match [a-zA-Z ,;]+$"):
        snakepit.serve([offered_tools.double], string, name="outside", timeout_s=FOREVER_S)
    assert time.monotonic() - began < WAIT_S
    assert node.links.empty()


def test_own_authority(proxy: FakeNode, node: FakeNode, authority: Authority, tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_bytes(authority.certificate())
    with snakepit.connect(f"snakepit://{TOKEN}@127.0.0.1:{proxy.port}/?ca={file}") as client:
        assert client.ping("x") == "x"
    assert proxy.bridge.metadata[-1][1]["authorization"] == BEARER
    # This certificate has a different name.
    with (
        snakepit.connect(f"snakepit://{TOKEN}@127.0.0.1:{node.port}/?ca={file}") as client,
        pytest.raises(errors.Unavailable, match="certificate does not match"),
    ):
        client.ping()


def test_public_authorities(proxy: FakeNode, authority: Authority, tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_bytes(authority.certificate())
    program = "import snakepit\nwith snakepit.connect() as client: print(client.ping('x'))"
    string = f"snakepit://{TOKEN}@127.0.0.1:{proxy.port}"
    # gRPC reads this variable once in a process.
    environment = os.environ | {"SNAKEPIT_ENDPOINTS": string, "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(file)}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True, timeout=60)
    assert output == "x\n"
    assert proxy.bridge.metadata[-1][1]["authorization"] == BEARER
    with (
        snakepit.connect(string) as client,
        pytest.raises(errors.Unavailable, match="certificate does not match"),
    ):
        client.ping()


def test_intermediate_authority(proxy: FakeNode, authority: Authority, tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_bytes(authority.certificate(issuer=Authority()))
    with snakepit.connect(f"snakepit://{TOKEN}@127.0.0.1:{proxy.port}/?ca={file}") as client:
        assert client.ping("x") == "x"


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_authorities_of_the_machine(
    variable: str, proxy: FakeNode, authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, other = tmp_path / "ca.pem", tmp_path / "other.pem"
    damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    file.write_bytes(damaged + authority.certificate())
    other.write_bytes(Authority().certificate())
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    monkeypatch.setenv(variable, str(file if variable == "SSL_CERT_FILE" else tmp_path))
    string = f"snakepit://{TOKEN}@127.0.0.1:{proxy.port}"
    for surface in ("sync", "async"):
        for client in surfaces.connect(surface, string):
            assert client.ping("x") == "x"
    # Both ways to name authorities exclude those of the machine.
    for query in (f"/?ca={other}", ""):
        with (
            snakepit.connect(string + query) as client,
            pytest.raises(errors.Unavailable, match="; unable to get local issuer certificate; check"),
        ):
            client.ping()
        monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(other))


@pytest.mark.parametrize("surface", ["sync", "async"])
@pytest.mark.parametrize("query", ["/?key={key}", "/?ca={ca}", ""])
def test_token_is_not_sent_in_plain_text(
    surface: str, query: str, authority: Authority, tmp_path: Path
) -> None:
    file = tmp_path / "ca.pem"
    file.write_bytes(authority.certificate())

    def sent_within(limit_s: float) -> bytes:
        with socket.create_server(("127.0.0.1", 0)) as server:
            address = f"127.0.0.1:{server.getsockname()[1]}"
            string = f"snakepit://{TOKEN}@{address}{query.format(key=authority.key, ca=file)}"
            for client in surfaces.connect(surface, string, timeout_s=limit_s):
                with pytest.raises(errors.SnakepitError):
                    client.ping()
            if not select.select([server], [], [], 0)[0]:
                return b""
            with server.accept()[0] as connection:
                connection.settimeout(WAIT_S)
                # With its end, the client need not wait for the answer to its handshake.
                connection.shutdown(socket.SHUT_WR)
                return b"".join(iter(lambda: connection.recv(65_536), b""))

    received = next(filter(None, map(sent_within, growing_limits(0.2))))
    # The first byte of a TLS handshake.
    assert received[0] == 0x16
    assert TOKEN.encode() not in received
