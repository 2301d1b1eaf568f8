"""Follows the procedures of erase.md. kubernetes/test_manual.py follows the one for Kubernetes.

The tests in removal/ interrupt them.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.manual.examples import Block, examples_of, read
from tests.manual.manual import Reader
from tests.manual.test_remote import PAGE as DEPLOYMENT
from tests.manual.test_remote import SERVERS, THREE_SERVERS, write_settings
from tests.removal.shops import add_user, connected_application
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes

pytestmark = needs_nodes

PAGE = "docs/operations/erase.md"
POLICY = "--remove-before 90d"
OPTIONS = pytest.mark.parametrize("option", [POLICY, "--remove-session shop"], ids=["policy", "incident"])
SHOP = (
    "snakepit session create shop --ttl 365d; "
    "snakepit var set api_key hunter2 -s shop; snakepit var set n 7 -s shop"
)


def check_shop(machine: Machine) -> None:
    assert "in 0 of" in machine.run("snakepit log search -", "hunter2\n")
    machine.run("snakepit log verify")
    nodes = json.loads(machine.run("snakepit cluster status -o json 2> /dev/null"))
    assert [(len(node["removals"]), node["jobs_paused"]) for node in nodes] == [(1, False)] * 3


@OPTIONS
@examples_of(PAGE, "Before you start", name="trial")
@examples_of(PAGE, "On one machine")
@examples_of(PAGE, "Remove a secret from a live session", name="secret")
@examples_of(PAGE, "Search the log", name="search")
@examples_of(PAGE, "For auditors", name="audit")
@examples_of(PAGE, "Delete the old copies", name="deletion")
def test_one_machine(
    network: Network,
    long_ago: dict[str, str],
    shop_project: Path,
    option: str,
    trial: list[Block],
    examples: list[Block],
    secret: list[Block],
    search: list[Block],
    audit: list[Block],
    deletion: list[Block],
) -> None:
    machine, laptop = network.add("machine", "10.0.0.1"), network.add("laptop", "10.0.0.11")
    reader = Reader({"": machine}, [])
    machine.run("mkdir -p disk .local/state/snakepit; ln -s ~/disk .local/state/snakepit/default")
    machine.run("snakepit cluster up --address 10.0.0.1 --nodes 3 --workers 0 --detach", environment=long_ago)
    machine.run(f"{SHOP}; snakepit session create langgraph/shop --meta 'thread_id=\"shop\"'")
    for block in secret:
        reader.type(block.text)
    machine.run("snakepit cluster down; snakepit cluster up --detach")
    machine.run(f"snakepit deploy {shop_project}")
    machine.run("snakepit log checkpoint > saved.checkpoint; cp .local/state/snakepit/default/cluster.pub .")
    with connected_application(laptop, add_user(machine)):
        for block in (*trial, *examples, *search):
            reader.type(block.text.replace(POLICY, option).replace("search -", "search - <<< hunter2"))
    assert "VariableRegistered" in machine.run("snakepit log search hunter2 --dir .local/state/snakepit/old")
    check_shop(machine)
    assert machine.run("snakepit var get n -s shop") == "7\n"
    machine.run("snakepit session show langgraph/shop")
    assert "would be deleted with" in machine.run("! snakepit backup .local/state/snakepit/old/new 2>&1")
    machine.run("mv .local/state/snakepit/old old")
    for block in (*audit, *deletion):
        reader.type(block.text)
    machine.run("test ! -e disk -a ! -L old")


@OPTIONS
@examples_of(PAGE, "With systemd")
def test_three_servers(
    network: Network, long_ago: dict[str, str], shop_project: Path, option: str, examples: list[Block]
) -> None:
    reader = start_servers(network, long_ago, shop_project)
    laptop = reader.machines["laptop"]
    with connected_application(laptop, add_user(laptop)):
        for block in examples:
            reader.type(block.text.replace(POLICY, option))
    check_shop(laptop)


def start_servers(network: Network, long_ago: dict[str, str], project: Path) -> Reader:
    """The production setup, with a project, an old deleted session, and a login on the laptop."""
    servers = [network.add(name, address) for name, address in SERVERS.items()]
    laptop = network.add("laptop", "10.0.0.11")
    reader = Reader({machine.name: machine for machine in (*servers, laptop)}, servers)
    [create, move, settings, start, *_] = read(DEPLOYMENT, THREE_SERVERS)
    write_settings(servers, settings.text)
    for block in (create, move):
        reader.type(block.text)
    for server in servers:
        server.run("systemctl start snakepit", environment=long_ago)
    endpoints = {"SNAKEPIT_ENDPOINTS": ",".join(f"{address}:7001" for address in SERVERS.values())}
    as_node = 'snakepit() { command snakepit "$@" --node-key /etc/snakepit/node.key; }'
    servers[0].run(
        f"{as_node}; snakepit cluster init; {SHOP}; snakepit session rm shop", environment=endpoints
    )
    reader.type("each$ sudo systemctl stop snakepit")
    reader.type(start.text)
    reader.type("laptop$ snakepit login")
    laptop.run(f"snakepit deploy {project}")
    return reader
