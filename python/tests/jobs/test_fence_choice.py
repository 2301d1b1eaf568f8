"""When an integration uses the worker's connection. No request is sent."""

from __future__ import annotations

import contextvars
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from snakepit._proto.worker_v1_pb2 import Call, JobAttempt, Result
from snakepit._running import current
from snakepit._transport import _methods
from snakepit.integrations._fenced import fence
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs._attempts import has_finished


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SNAKEPIT_ENDPOINTS", raising=False)


def attempt() -> Invocation:
    call = Invocation(Call(job=JobAttempt()), Mock(), 0)
    call.callbacks = Mock(is_own_worker=True, session=Mock(return_value=Mock()))
    return call


def is_fenced(call: Invocation) -> bool:
    own = Mock()
    sender, context = Mock(transport=own), contextvars.copy_context()
    fence(sender, "")
    context.run(current.set, call)
    context.run(sender.transport.unary, _methods.GET_STEP, None)
    return not own.unary.called


def test_a_login_names_a_cluster(tmp_path: Path) -> None:
    assert is_fenced(attempt())
    (tmp_path / ".config/snakepit").mkdir(parents=True)
    (tmp_path / ".config/snakepit/endpoints").touch()
    assert not is_fenced(attempt())


@pytest.mark.parametrize(
    ("success", "state", "expected"),
    [
        (True, {}, False),
        (False, {}, True),
        (True, {"requested_stop": ("Cancelled", "")}, True),
        (True, {"draft": object()}, True),
    ],
)
def test_only_a_finished_job_releases_its_tasks(success: bool, state: dict[str, Any], expected: bool) -> None:
    call = attempt()
    for name, value in state.items():
        setattr(call, name, value)
    call.has_finished = has_finished(Result(success=success), call)
    assert is_fenced(call) == expected
