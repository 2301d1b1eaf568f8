"""Tests that context variables do not pass from one call to the next."""

from __future__ import annotations

import pytest

from tests.support.fake_node import FakeNode

ADAPTER = "tests.worker.context_tools"


def test_calls_do_not_share_context_variables(node: FakeNode) -> None:
    link, _ = node.start(ADAPTER)
    assert link.ask("greet") == "en nobody 0.33333"
    # The fifth quick call in a row takes another path: the tool's thread reads it from the stream.
    for _ in range(10):
        assert link.ask("change", name="Ann") == "de Ann 0.33"
        assert link.ask("greet") == "en nobody 0.33333"


@pytest.mark.parametrize("suffix", ["", "_sensitive"])
def test_calls_on_several_threads_do_not_share_context_variables(node: FakeNode, suffix: str) -> None:
    link, _ = node.start(ADAPTER, SNAKEPIT_WORKER_SLOTS="2", SNAKEPIT_WORKER_CONCURRENCY="thread")
    before = link.ask(f"greet{suffix}")
    changes = link.call_many([(f"change{suffix}", {"name": "Ann"})] * 8)
    assert {link.value(change) for change in changes} == {"de Ann 0.33"}
    greetings = link.call_many([(f"greet{suffix}", {})] * 8)
    assert {link.value(greeting) for greeting in greetings} == {before}
