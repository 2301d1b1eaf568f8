"""The decorator `durable`, and keywords of `tool` that look like its options."""

from __future__ import annotations

from typing import Any

import pytest

from snakepit import current_job, durable, errors, testing, tool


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


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("keyword", "way"),
    [
        ("max_retries", "@durable(retries=…)"),
        ("retries", "@durable(retries=…)"),
        ("retrys", "@durable(retries=…)"),
        ("idempotant", "idempotent=True"),
        ("serial", "@durable(serial=True)"),
        ("durable", "use @durable"),
        ("timeout", "timeout_s"),
        ("atomic", "session: Transaction"),
        ("supports_streams", "supports_streaming=True"),
    ],
)
def test_a_keyword_like_an_option_gets_a_warning_and_stays_metadata(
    keyword: str, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    with testing.connect([tool(**{keyword: 3})(function())]) as client:
        (warning,) = caplog.messages
        assert f"the keyword {keyword} of the tool work has no effect" in warning
        assert way in warning.partition("hint: ")[2]
        assert client.tools()[0].metadata[keyword] == "3"
        assert client.call("work").value == 1
        assert not list(client.jobs())


def test_other_metadata_gets_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    keywords = "version owner category tags entries series returns team title schema timezone annotations"
    marked = tool(**{**dict.fromkeys(keywords.split(), "x"), "annotations": {"title": "x"}})(function())
    testing.connect([marked, durable(name="other", metadata={"serial": "A7"})(function())]).close()
    assert caplog.messages == []
