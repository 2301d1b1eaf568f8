"""Tests of requests while no cluster runs on this machine."""

from __future__ import annotations

import fcntl
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from snakepit import connect, connect_async, errors
from snakepit._transport import _absence
from snakepit._transport._attempts import Attempts
from tests.support.real_nodes import local_cluster, needs_nodes

TARGETS = ("127.0.0.1:1", "localhost:2")


class Refused(grpc.RpcError):
    def __init__(self, details: str = "connect: Connection refused (111)") -> None:
        self._details = f"failed to connect to all addresses; last error: {details}"

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.UNAVAILABLE

    def details(self) -> str:
        return self._details


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("SNAKEPIT_CLUSTER_DIR", str(tmp_path))
    return tmp_path


def try_until_error(*first: Refused, is_named: bool = False) -> tuple[float, bool]:
    """How long a request is tried if the first attempts fail like this, and nothing listens after that.

    Also returns whether the error says that no cluster runs.
    """
    now = [0.0]
    absence = _absence.Absence(TARGETS, clock=lambda: now[0], is_named=is_named)
    attempts = Attempts(TARGETS, 0, 30, deduplicated=True, absence=absence, clock=lambda: now[0])
    failures = list(first)
    while True:
        try:
            now[0] += attempts.delay_after(failures.pop(0) if failures else Refused()) + 0.001
        except errors.Unavailable as error:
            return now[0], "cluster up" in error.hint


def test_a_missing_cluster_is_noticed_soon() -> None:
    seconds, explains = try_until_error()
    assert seconds < 2
    assert explains


@pytest.mark.parametrize("is_interactive", [False, True])
def test_named_nodes_are_waited_for_unless_a_person_waits(
    is_interactive: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_absence, "is_interactive", lambda: is_interactive)
    seconds, explains = try_until_error(is_named=True)
    assert seconds < 2 if is_interactive else seconds > 20
    assert explains
    assert ["cluster up" in message for message in caplog.messages] == ([] if is_interactive else [True])


def test_only_the_default_cluster_is_not_named(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(folder))
    monkeypatch.delenv("SNAKEPIT_ENDPOINTS", raising=False)
    # These clients send no requests.
    for create in (connect, connect_async):
        assert not create()._endpoints._is_named
        assert create("127.0.0.1:7001,7002,7003")._endpoints._is_named


@needs_nodes
def test_a_service_may_start_before_its_cluster(reserve_port: Callable[[], int]) -> None:
    port = reserve_port()
    program = f"import snakepit; print(snakepit.connect('127.0.0.1:{port}').create_session('late').id)"
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as service:
        assert service.stderr is not None
        assert "nothing listens" in service.stderr.readline()
        with local_cluster(base_port=port):
            assert service.communicate()[0] == "late\n"


def test_a_node_that_has_answered_is_waited_for() -> None:
    seconds, explains = try_until_error(Refused("Socket closed"))
    assert seconds > 20
    assert not explains


def test_a_cluster_that_is_starting_is_waited_for(folder: Path) -> None:
    lock = folder / "lock"
    lock.touch()
    assert not _absence.is_starting()
    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert _absence.is_starting()
        assert try_until_error()[0] > 20


def test_only_local_nodes_without_a_time_limit_are_given_up_early() -> None:
    assert _absence.absence_of(TARGETS, may_wait=False)
    assert not _absence.absence_of(TARGETS, may_wait=True)
    assert not _absence.absence_of((*TARGETS, "node-1:7001"), may_wait=False)
    assert not _absence.absence_of(["unix:/run/node"], may_wait=False)


def test_only_clients_without_a_time_limit_give_up_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_absence, "ABSENT_AFTER_S", 0.0)
    monkeypatch.setattr(_absence, "is_interactive", lambda: True)
    with socket.socket() as reserved:
        # The port is bound, but nobody listens.
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        with connect(address) as client, pytest.raises(errors.Unavailable, match="no cluster runs here"):
            client.create_session("s")
        # The error is Unknown if the limit passes during an attempt.
        with (
            connect(address, timeout_s=0.5) as client,
            pytest.raises((errors.Unavailable, errors.Unknown)) as caught,
        ):
            client.create_session("s")
        assert "no cluster" not in str(caught.value)
