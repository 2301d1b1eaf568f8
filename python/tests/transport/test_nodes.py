"""Tests of clients that find the other nodes of their cluster."""

from __future__ import annotations

import contextlib

import pytest

from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._transport._channels import Tls
from snakepit._transport._nodes import ASK_INTERVAL_S, Nodes, may_follow
from tests.support import surfaces
from tests.support.real_nodes import local_cluster, needs_nodes


def status(*addresses: str) -> cluster.StatusResponse:
    return cluster.StatusResponse(members=[cluster.Member(client_address=address) for address in addresses])


def test_a_node_is_asked_at_most_every_five_minutes() -> None:
    now = [0.0]
    nodes = Nodes(["a"], finds_nodes=True, clock=lambda: now[0])
    assert nodes.should_ask(is_failover=False)
    now[0] += ASK_INTERVAL_S / 2
    assert not nodes.should_ask(is_failover=True)
    now[0] += ASK_INTERVAL_S / 2
    assert nodes.should_ask(is_failover=True)


def test_clients_of_several_nodes_ask_only_after_a_failover() -> None:
    nodes = Nodes(["a", "b"], finds_nodes=True)
    assert not nodes.should_ask(is_failover=False)
    assert nodes.should_ask(is_failover=True)
    assert not Nodes(["a"], finds_nodes=False).should_ask(is_failover=True)


def test_configured_addresses_come_first() -> None:
    nodes = Nodes(["b", "a"], finds_nodes=True)
    nodes.learn(status("a", "c", "", "d"))
    assert nodes.targets == ["b", "a"]
    nodes.add_named()
    nodes.add_named()
    assert nodes.targets == ["b", "a", "c", "d"]


@pytest.mark.parametrize(
    ("targets", "tls", "expected"),
    [
        (["a:1"], None, True),
        (["a:1"], Tls("token", b"", "nodes.snakepit"), True),
        (["a:1"], Tls("token"), False),
        (["a:1"], Tls("token", b"ca"), False),
        (["unix:/a"], None, False),
    ],
)
def test_tokens_go_only_to_nodes_that_prove_their_key(
    targets: list[str], tls: Tls | None, expected: bool
) -> None:
    assert may_follow(targets, tls) == expected


@needs_nodes
@pytest.mark.parametrize("surface", ["sync", "async"])
def test_client_of_one_node_survives_its_death(surface: str) -> None:
    with local_cluster(3, workers=0) as local:
        connected = contextlib.contextmanager(surfaces.connect)(surface, local.endpoints[0])
        with connected as client:
            client.ping("a")
            local.kill(1)
            assert client.ping("b") == "pong: b"
