"""Tests of tokens on a node that gives all rights to callers without one."""

from __future__ import annotations

import contextlib
import http.client
import uuid
from collections.abc import Callable
from urllib.parse import urlsplit

import grpc
import pytest

import snakepit_bridge_pb2 as pb
from snakepit import LocalCluster
from snakepit._proto.cluster_v1_pb2 import PutUserRequest
from tests.support import mcp_node
from tests.support.mcp_node import Mcp
from tests.support.real_nodes import bridge_stub
from tests.support.waiting import WAIT_S

# Sends a request with a header, and returns why it was refused, or "".
Send = Callable[[LocalCluster, str, str], str]


def over_grpc(cluster: LocalCluster, name: str, value: str) -> str:
    try:
        bridge_stub(cluster.endpoints[0]).Ping(pb.PingRequest(), metadata=[(name, value)], timeout=WAIT_S)
    except grpc.RpcError as error:
        return error.details()
    return ""


def over_mcp(cluster: LocalCluster, name: str, value: str) -> str:
    reply = Mcp(cluster.mcp_urls[0], headers={name: value}).request("tools/list")
    assert reply.status in (200, 401)
    return reply.messages[0]["error"]["message"] if reply.status == 401 else ""


def get(address: str, path: str, headers: dict[str, str]) -> str:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=WAIT_S)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return "" if response.status == 200 else response.read().decode()


def over_metrics(cluster: LocalCluster, name: str, value: str) -> str:
    host, port = cluster.endpoints[0].split(":")
    return get(f"{host}:{int(port) + 200}", "/metrics", {name: value})


def over_console(cluster: LocalCluster, name: str, value: str) -> str:
    return get(urlsplit(cluster.mcp_urls[0]).netloc, "/", {name: value})


def user(cluster: LocalCluster, *words: str) -> str:
    return mcp_node.snakepit("user", *words, "--endpoints", cluster.endpoints[0]).strip()


@pytest.mark.parametrize("send", [over_grpc, over_mcp, over_metrics, over_console])
def test_a_token_in_a_wrong_form_is_refused(mcp_cluster: LocalCluster, send: Send) -> None:
    line = user(mcp_cluster, "add", f"u{uuid.uuid4().hex[:8]}", "--sessions", "own/*")
    token = str(urlsplit(line).username)
    values = [
        token,
        f"Bearer  {token}",
        f"Bearer Bearer {token}",
        f"Bearer snakepit://{token}",
        f"Bearer {line}",
    ]
    for name, value in [("x-api-key", token), *(("authorization", value) for value in values)]:
        reason = send(mcp_cluster, name, value)
        assert f"the header {name} contains a Snakepit token in the wrong format" in reason
        assert token not in reason
    for value in ["Basic YTpi", "Bearer eyJhbGci.eyJzsp_ab_cd.c2ln"]:
        assert send(mcp_cluster, "authorization", value) == ""


def test_a_request_just_after_a_change_has_the_new_rights(mcp_cluster: LocalCluster) -> None:
    token = urlsplit(user(mcp_cluster, "add", "moved", "--sessions", "moved-0/*")).username
    stub, metadata = bridge_stub(mcp_cluster.endpoints[0]), [("authorization", f"Bearer {token}")]
    # Unlike the CLI, this leaves the node no time to reload its users by itself.
    with grpc.insecure_channel(mcp_cluster.endpoints[0], options=[("grpc.enable_http_proxy", 0)]) as channel:
        put_user = channel.unary_unary("/snakepit.cluster.v1.Cluster/PutUser")
        for number in range(1, 12):
            change = PutUserRequest(name="moved", roles=["client"], sessions=[f"moved-{number}/*"])
            put_user(change.SerializeToString(), timeout=WAIT_S)
            request = pb.InitializeSessionRequest(session_id=f"moved-{number}/a")
            assert stub.InitializeSession(request, metadata=metadata, timeout=WAIT_S).success
