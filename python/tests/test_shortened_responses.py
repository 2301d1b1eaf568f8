"""A list that a node has shortened is read on, or is an error. It is never taken for the whole."""

from __future__ import annotations

from typing import Any

import pytest

from snakepit import errors
from snakepit._ops import catalog, pools
from snakepit._proto import cluster_v1_pb2 as cluster


def _page(*names: str, token: str = "") -> cluster.ListToolsResponse:
    page = cluster.ListToolsResponse(next_page_token=token)
    for name in names:
        page.tools.add().spec.name = name
    return page


@pytest.mark.parametrize("second", [_page("b"), _page("a", "b")], ids=["rest", "earlier release"])
def test_tools_are_read_in_pages(second: cluster.ListToolsResponse) -> None:
    steps: Any = catalog.list_tools()
    assert next(steps).request.page_token == ""
    assert steps.send(_page("a", token="a")).request.page_token == "a"
    with pytest.raises(StopIteration) as end:
        steps.send(second)
    assert [tool.name for tool in end.value.value] == ["a", "b"]


def test_pools_and_workers_that_are_left_out() -> None:
    with pytest.raises(errors.Exhausted, match="2 pools"):
        pools.list_pools().read(cluster.ListPoolsResponse(left_out=2))
    with pytest.raises(errors.Exhausted, match="3 workers"):
        pools.workers().read(cluster.ListWorkersResponse(left_out=3))
