"""The decorator `durable`, and the options that it shares with `tool` and `workflow`."""

from __future__ import annotations

from typing import Any

import pytest

from snakepit import current_job, durable, errors, testing, tool, workflow


def function() -> Any:
    def work() -> int:
        """Do it."""
        return 1

    return work


def test_durable_takes_the_arguments_of_tool() -> None:
    marked = durable("Text.", name="other", annotations={"readOnlyHint": True}, metadata={"version": 2})
    with testing.connect([marked(function()), durable(function())]) as client:
        other, work = client.tools()
        assert (other.name, other.description, work.description) == ("other", "Text.", "Do it.")
        assert (other.metadata["version"], other.metadata["mcp_annotations"]) == (
            "2",
            '{"readOnlyHint": true}',
        )
        assert client.call("work").value == 1
        assert [job.tool for job in client.jobs()] == ["work"]


def test_durable_refuses_what_it_does_not_know() -> None:
    decorator: Any = durable
    with pytest.raises(TypeError, match="max_retries"):
        decorator(max_retries=3)
    for wrong in ({"retries": -1}, {"timeout_s": 0}, {"retry_delay_s": "1"}, {"running_max": 1.5}):
        with pytest.raises(errors.Invalid, match=next(iter(wrong))):
            decorator(**wrong)


def test_a_function_cannot_have_both_decorators() -> None:
    for outer, inner in ((tool, durable), (durable, tool)):
        with pytest.raises(errors.Invalid, match="work is marked twice"):
            outer(inner(function()))


def test_there_is_no_job_outside_of_a_tool() -> None:
    assert current_job(default=None) is None
    with pytest.raises(errors.Refused, match="no call is running"):
        current_job()


@pytest.mark.parametrize(
    ("decorator", "keyword", "way"),
    [
        (tool, "retries", "@durable(retries=…)"),
        (tool, "idempotant", "did you mean idempotent?"),
        (tool, "atomic", "session: Transaction"),
        (tool, "journal", "a setting of the pool"),
        (tool, "owner", "metadata={…}"),
        (durable, "retrys", "did you mean retries?"),
        (workflow, "idle_timeout_s", "timeout_s"),
    ],
)
def test_an_unknown_keyword_is_refused_with_the_valid_names(decorator: Any, keyword: str, way: str) -> None:
    with pytest.raises(TypeError, match=f"@{decorator.__name__} has no option {keyword};") as raised:
        decorator(**{keyword: 3})
    assert "thread_sensitive, " in str(raised.value)
    assert way in str(raised.value).partition("hint: ")[2]


@pytest.mark.parametrize("decorator", [tool, durable, workflow])
def test_version_annotations_and_metadata(decorator: Any) -> None:
    marked = decorator(version=2, annotations={"read_only_hint": True}, metadata={"retries": 3})
    with testing.connect([marked(function())]) as client:
        expected = {"version": "2", "retries": "3", "mcp_annotations": '{"readOnlyHint": true}'}
        assert client.tools()[0].metadata.items() >= expected.items()
    for wrong, problem in (({"readOnly": True}, "readOnlyHint"), ({"title": 1}, "a str"), ("x", "is a str")):
        with pytest.raises(errors.Invalid, match=problem):
            decorator(annotations=wrong)(function())


def test_a_workflow_cannot_opt_out_of_resuming() -> None:
    decorator: Any = workflow
    with pytest.raises(errors.Invalid, match="idempotent=False has no effect"):
        decorator(idempotent=False)
