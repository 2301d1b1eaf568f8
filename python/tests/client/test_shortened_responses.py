"""A list of tools that a node has shortened is read to its end."""

from __future__ import annotations

from typing import Any

import pytest

from snakepit._client._ops import catalog
from snakepit._proto import cluster_v1_pb2 as cluster


def _page(*names: str, token: str = "") -> cluster.ListToolsResponse:
    page = cluster.ListToolsResponse(next_page_token=token)
    for name in names:
        page.tools.add().spec.name = name
    return page


def test_tools_are_read_in_pages() -> None:
    steps: Any = catalog.list_tools()
    call = next(steps)
    assert call.request.page_token == ""
    call = steps.send(call.read(_page("a", token="a")))
    assert call.request.page_token == "a"
    with pytest.raises(StopIteration) as end:
        steps.send(call.read(_page("b")))
    assert [tool.name for tool in end.value.value] == ["a", "b"]
