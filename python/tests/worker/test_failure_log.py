"""Exceptions and timeouts of tools are logged with their ids and stacks."""

from __future__ import annotations

from pathlib import Path

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from snakepit.worker._calls._failure_log import RECORDS_MAX, RateLimit
from tests.support.fake_node import FakeNode, Link, drain
from tests.support.waiting import FOREVER_MS, WAIT_S, growing_limits, wait_until

JOB = [{"job": wire.JobAttempt(id="j@s", attempt=2)}]


class Worker:
    def __init__(self, node: FakeNode, log: Path, adapter: str, slots: int) -> None:
        self._log = log
        with log.open("wb") as node.stderr:
            self.link, self._process = node.start(adapter, SNAKEPIT_WORKER_SLOTS=str(slots))

    def text(self) -> str:
        return self._log.read_text()

    def failures(self) -> list[str]:
        return [line for line in self.text().splitlines() if " snakepit.tool: " in line]

    def wait_for_failure(self) -> str:
        wait_until(self.failures)
        (line,) = self.failures()
        return line

    def end(self) -> list[str]:
        drain(self.link)
        assert self._process.wait(WAIT_S) == 0
        return self.failures()


@pytest.fixture
def worker(node: FakeNode, tmp_path: Path) -> Worker:
    return Worker(node, tmp_path / "log", "tests.support.failing_tools", 4)


def report_of(link: Link, sequence: int) -> wire.Result:
    assert link.wait(lambda: sequence in link.chunks)
    (chunk,) = link.chunks[sequence]
    return wire.Result.FromString(chunk.data)


def test_an_exception_is_logged_but_not_captured(worker: Worker) -> None:
    link = worker.link
    link.ask("track")
    for tool in ("fail", "fail_async"):
        (call,) = link.call_many([(tool, {"key": "needle password=hunter2 " + "x" * 20_000})], fields=JOB)
        assert (link.result(call).stdout, link.result(call).stderr) == ("looking\n", "")
        line = worker.failures()[-1]
        start = f"ERROR snakepit.tool: tool {tool} raised KeyError in job j@s, attempt 2, call c{call}\\n"
        assert line.startswith(start)
        assert all(part in line for part in (f"in {tool}", "in look_up", "KeyError: 'needle"))
        assert len(line) < 8000
        assert not any(part in line for part in ("hunter2", "_runner.py"))
    assert [(record["error"][:16], record["job"]) for record in link.ask("track")] == [
        ("KeyError('needle", "j@s")
    ] * 2


def test_sealed_calls_log_only_types_and_locations(worker: Worker) -> None:
    link = worker.link
    link.ask("track")
    assert link.error(link.call("wrap", session="sealed:s", key="needle")).message == "needle"
    line = worker.wait_for_failure()
    assert all(part in line for part in ("raised ValueError in call c2", "caused by KeyError", "in look_up"))
    assert "needle" not in worker.text()
    assert "raise " not in line
    (record,) = link.ask("track")
    assert record["error"] == "None"
    # A tracker may attach the local variables of the stack that logs.
    assert "_end" not in record["frames"]


def test_a_noisy_tool_hides_no_other(worker: Worker) -> None:
    link = worker.link
    for _ in range(RECORDS_MAX + 7):
        link.error(last := link.call("fail", key="a"))
    link.error(link.call("wrap", key="a"))
    *noise, other, summary = worker.end()
    assert len(noise) == RECORDS_MAX
    assert "tool wrap raised ValueError" in other
    assert summary.endswith(f"fail raised KeyError: suppressed 7 more of these, the latest in call c{last}")


def test_a_period_ends_without_another_failure(caplog: pytest.LogCaptureFixture) -> None:
    limit = RateLimit(period_s=0.05)
    while limit.admit("kind", "call"):
        pass
    wait_until(lambda: "kind: suppressed 1 more" in caplog.text)
    assert limit.admit("kind", "call")


@pytest.mark.parametrize(
    ("tool", "inner"),
    [
        ("hang", "sleep"),
        ("hang_async", "sleep_async"),
        ("block_loop", "sleep"),
        ("hang_in_generator", "sleep_async"),
    ],
)
def test_a_timeout_has_the_stack_and_the_output(worker: Worker, tool: str, inner: str) -> None:
    link = worker.link
    (call,) = link.call_many([(tool, {})], deadline_ms=FOREVER_MS, fields=JOB)
    wait_until(lambda: "sleeping" in worker.text())
    for _ in range(2):
        link.send(wire.ToWorker(cancel=wire.Cancel(sequences=[call], reason="late", is_timeout=True)))
    link.synchronize()
    line, report = worker.wait_for_failure(), report_of(link, call)
    assert f"tool {tool} timed out in job j@s" in line
    for stack in (line.replace("\\n", "\n"), report.error.traceback):
        assert 0 < stack.index(f"in {tool}\n") < stack.index(f"in {inner}\n")
        assert "/snakepit/worker/" not in stack
    assert report.stdout == "sleeping\n"


@pytest.mark.parametrize("tool", ["hang_async", "yield_forever"])
def test_the_worker_reports_a_deadline_that_it_notices_itself(worker: Worker, tool: str) -> None:
    link = worker.link
    for limit_s in growing_limits(0.1):
        (call,) = link.call_many([(tool, {})], deadline_ms=round(1000 * limit_s), fields=JOB)
        if not link.result(call).not_begun and link.result(call).stdout:
            break
    assert f"in {tool}\n" in report_of(link, call).error.traceback
    wait_until(lambda: f"timed out in job j@s, attempt 2, call c{call}" in worker.text())


def test_a_caller_who_leaves_at_the_deadline_has_timed_out(worker: Worker) -> None:
    link = worker.link
    for limit_s in growing_limits(0.1):
        call = link.call("hang", session="sealed:s", deadline_ms=round(1000 * limit_s))
        # The worker's deadline counts from when it reads the call.
        link.synchronize()
        # Only the time tells the worker why the caller has left.
        if not link.wait(lambda: call in link.results, limit_s) and link.runs():  # noqa: B023
            break
    link.cancel(call)
    line = worker.wait_for_failure()
    assert f"tool hang timed out in call c{call}" in line
    assert "in sleep" in line
    assert "time.sleep" not in line
    assert not link.chunks


def test_cancellations_are_not_failures(worker: Worker) -> None:
    call = worker.link.call("hang_async", deadline_ms=FOREVER_MS)
    wait_until(lambda: "sleeping" in worker.text())
    worker.link.cancel(call)
    assert worker.link.error(call).type == "Cancelled"
    assert not worker.end()


def test_conflicts_are_not_failures(node: FakeNode, tmp_path: Path) -> None:
    worker = Worker(node, tmp_path / "log", "tests.worker.atomic_tools:Faster", 1)
    worker.link.value(worker.link.call("set_plainly", session="s1", name="purse", value=5))
    assert worker.link.result(worker.link.call("fail_after_conflict", session="s1")).outdated
    assert not worker.end()


def test_a_breakpoint_names_the_alternative(node: FakeNode) -> None:
    link, _ = node.start("tests.support.failing_tools", PYTHONBREAKPOINT="")
    assert "snakepit.testing" in link.error(link.call("debug")).hint
    link, _ = node.start("tests.support.failing_tools", PYTHONBREAKPOINT="0")
    assert link.ask("debug") is None
