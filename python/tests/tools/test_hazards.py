"""The errors and warnings for jobs that should be workflows."""

from __future__ import annotations

import pytest

from snakepit import errors, testing
from tests.jobs import hazard_tools
from tests.tools.test_steps import _forget_warnings, marks  # noqa: F401

PAY = "tests.jobs.hazard_tools.pay"


@pytest.mark.parametrize(
    ("tool", "problem"),
    [
        ("discards", "discard its uncommitted changes: job mail, variable stock"),
        ("writes", "repeat its writes: variable stock, job mail"),
        ("falls_back", f"whose failure it has caught: {PAY}"),
    ],
)
def test_a_harmful_wait_fails_a_new_job_for_good(tool: str, problem: str, marks: dict[int, bool]) -> None:  # noqa: F811
    with testing.connect(hazard_tools) as client:
        job = client.create_session("new").submit(tool, retries=3)
        with pytest.raises(errors.ToolError, match=problem) as raised:
            job.result()
        assert "@workflow" in str(raised.value)
        assert "secret" not in str(raised.value)
        assert job.status().attempt == 1

        marks.update({1: False, 2: False})
        old = client.create_session("old").submit(tool)
        client.run_jobs(advance_s=600)
        assert old.result() is None


@pytest.mark.parametrize(
    ("tool", "problem"),
    [
        ("changes_key", f"ran {PAY} anew"),
        ("moves", "ran module2.pay anew"),
        ("polls", f"RetryLater after only replaying {PAY},"),
        ("is_safe", ""),
    ],
)
def test_a_hazard_is_logged_once_without_values(
    tool: str, problem: str, caplog: pytest.LogCaptureFixture
) -> None:
    with testing.connect(hazard_tools) as client:
        jobs = [client.create_session(name).submit(tool) for name in "ab"]
        client.run_jobs(advance_s=600)
        assert [job.result() for job in jobs] == [None, None]
    assert caplog.text.count("@workflow") == bool(problem)
    assert problem in caplog.text
    assert "secret" not in caplog.text
