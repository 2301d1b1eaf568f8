"""HTTP, MCP and Python callers get the same validation of their arguments."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from snakepit import errors
from tests.api.client import Api
from tests.differential import argument_tools
from tests.differential.argument_tools import CASES, REPLACEMENTS, as_json, may_be_converted, variants
from tests.support.mcp_node import Mcp
from tests.support.real_nodes import local_cluster

JSON = st.recursive(
    st.sampled_from(REPLACEMENTS),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["a", "1", "size"]), inner),
    max_leaves=4,
)


@pytest.fixture(scope="module")
def callers():
    with local_cluster(adapter=argument_tools.__name__, workers=1) as cluster, cluster.connect() as client:
        yield Api.of(cluster), Mcp(cluster.mcp_urls[0]), client


@st.composite
def calls(draw):
    name = draw(st.sampled_from(sorted(CASES)))
    value = as_json(CASES[name][1])
    for _ in range(draw(st.integers(1, 2))):
        value = draw(st.sampled_from(list(variants(value))))
    return name, draw(st.just(value) | st.just(value) | JSON)


def result_of(client, name, value):
    """None if the worker rejects the argument before the tool starts."""
    try:
        return client.call(name, x=value).value
    except errors.ToolError as error:
        if error.details["stage"] != "arguments" or error.maybe_done or "argument x" not in str(error):
            raise
        return None


@settings(max_examples=300)
@given(calls())
def test_all_callers_agree(callers, call):
    (api, mcp, client), (name, value) = callers, call
    reply = api.send(f"POST call/{name}", {"x": value})
    by_http = reply.body["result"] if reply.status == 200 else None
    result = mcp.call(name, x=value).result
    by_python = result_of(client, name, value)
    if by_http is not None or not may_be_converted(value):
        assert by_python == by_http
        # MCP also drops a null for an optional field.
        assert result["isError"] == (by_http is None) or "null" in json.dumps(value)
