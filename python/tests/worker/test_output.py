"""Tests that the output of calls is in their results, and in the log under their names."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from snakepit._proto.worker_v1_pb2 import JobAttempt
from tests.support.fake_node import FakeNode, Link, drain
from tests.support.waiting import WAIT_S

LinkAndLog = tuple[Link, Callable[[], list[str]]]


@pytest.fixture
def link_and_log(node: FakeNode, tmp_path: Path) -> Iterator[LinkAndLog]:
    """A connection, and a function that ends the worker and returns its log."""
    path = tmp_path / "log"
    with path.open("wb") as log:
        node.stderr = log
        link, worker = node.start(SNAKEPIT_WORKER_SLOTS="4")

        def lines() -> list[str]:
            drain(link)
            assert worker.wait(WAIT_S) == 0
            assert worker.stdout is not None
            assert worker.stdout.read() == b""
            return path.read_text().splitlines()

        yield link, lines


def test_output_is_in_the_result_and_the_log(link_and_log: LinkAndLog) -> None:
    link, log = link_and_log
    call = link.call("say", text="one\ntwo")
    result = link.result(call)
    assert (result.stdout, result.stderr) == ("one\ntwo\n", "")
    result = link.result(link.call("say_both", text="x"))
    assert (result.stdout, result.stderr) == ("out x", "err x\n")
    silent = link.result(link.call("echo", value=1))
    assert (silent.stdout, silent.stderr) == ("", "")
    link.result(*link.call_many([("say", {"text": "three"})], fields=[{"job": JobAttempt(id="j@s")}]))
    lines = log()
    assert "INFO tool.say [job j@s] [c4]: three" in lines
    assert f"INFO tool.say [c{call}]: one" in lines
    assert f"INFO tool.say [c{call}]: two" in lines
    assert "INFO tool.say_both [c2]: out x" in lines
    assert "WARNING tool.say_both [c2]: err x" in lines


def test_output_of_a_sealed_session_is_only_in_the_result(link_and_log: LinkAndLog) -> None:
    link, log = link_and_log
    result = link.result(link.call("say_both", session="sealed:1", text="lovelace"))
    assert (result.stdout, result.stderr) == ("out lovelace", "err lovelace\n")
    assert not any("lovelace" in line for line in log())


def test_output_of_concurrent_calls_is_not_mixed(link_and_log: LinkAndLog) -> None:
    link, _ = link_and_log
    calls = {}
    for tool in ("chat", "chat_async", "chat_threaded"):
        for mark in ("a", "b"):
            calls[link.call(tool, mark=f"{tool}-{mark}", times=5)] = f"{tool}-{mark}"
    for sequence, mark in calls.items():
        assert link.result(sequence).stdout == f"{mark}\n" * 5


def test_error_result_has_output(link_and_log: LinkAndLog) -> None:
    link, _ = link_and_log
    result = link.result(link.call("say_and_fail", text="before"))
    assert not result.success
    assert result.stdout == "before\n"


def test_last_16_kib_are_kept(link_and_log: LinkAndLog) -> None:
    link, log = link_and_log
    result = link.result(link.call("say_many", lines=5000))
    assert len(result.stdout.encode()) == 16 * 1024
    assert result.stdout.endswith("ä 4998\nä 4999\n")
    lines = log()
    assert any(line.endswith("]: ä 0") for line in lines)
    assert sum("tool.say_many" in line for line in lines) == 5000


def test_stream_result_has_output(link_and_log: LinkAndLog) -> None:
    link, _ = link_and_log
    for tool in ("say_stream", "say_stream_async"):
        assert link.result(link.call(tool, n=3, stream=True)).stdout == "0\n1\n2\n"


def test_output_fits_next_to_a_large_result() -> None:
    node = FakeNode(message_bytes_max=70_000)
    node.stderr = subprocess.DEVNULL
    try:
        link, _ = node.start()
        result = link.result(link.call("say_and_return", lines=5000, size=60_000))
        assert result.success
        assert 0 < len(result.stdout) < 8000
        # The size of a batch has the same limit as that of a message.
        for sequence in link.call_many([("say_and_return", {"lines": 2000, "size": 1})] * 30):
            assert len(link.result(sequence).stdout) > 12_000
    finally:
        node.close()


def test_output_of_child_processes_goes_to_the_log(link_and_log: LinkAndLog) -> None:
    link, log = link_and_log
    result = link.result(link.call("say_below", text="from C"))
    assert (result.stdout, result.stderr) == ("", "")
    assert "from C" in log()


def test_secrets_are_removed(link_and_log: LinkAndLog) -> None:
    link, log = link_and_log
    for tool in ("say", "say_and_fail"):
        result = link.result(link.call(tool, text="Authorization: Bearer abcdef123456 password=hunter2"))
        assert "abcdef123456" not in result.stdout
        assert "hunter2" not in result.stdout
        assert "Bearer ***" in result.stdout
    error = link.error(link.call("fail_with", text="the api_key: 'k-123' is wrong, and token=t0p"))
    assert error.message == "the api_key: *** is wrong, and token=***"
    assert "k-123" not in error.traceback
    assert "t0p" not in error.traceback
    text = "\n".join(log())
    assert "hunter2" not in text


def test_call_names_cannot_forge_a_line(node: FakeNode) -> None:
    link, worker = node.start("tests.support.adapters.Talker")
    link.result(link.call("a]: x\nERROR b"))
    drain(link)
    err = worker.communicate(timeout=WAIT_S)[1].decode()
    assert "INFO tool.a?: x?ERROR b [c1]: said" in err
