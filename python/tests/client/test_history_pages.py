"""The sizes of the pages in which a variable's history is read."""

from __future__ import annotations

import contextvars

import pytest

from snakepit._client._ops import variables
from snakepit._client._scope import Scope
from snakepit._proto.snakepit_bridge_pb2 import GetVariableHistoryResponse
from snakepit._running import workflow_body


@pytest.mark.parametrize(
    ("limit", "in_workflow", "sizes"),
    [(None, False, [100, 1000]), (500, False, [100, 499]), (None, True, [100, 100])],
)
def test_later_pages_are_larger_except_in_a_workflow(
    limit: int | None, in_workflow: bool, sizes: list[int]
) -> None:
    context = contextvars.copy_context()
    if in_workflow:
        context.run(workflow_body.set, object())
    first = context.run(variables.history, Scope("s"), "x", limit=limit, before=0)
    second = first.read(GetVariableHistoryResponse(entries=[{}], next_before_version=7)).next_page
    assert second is not None
    assert [first.request.limit, second.request.limit] == sizes
