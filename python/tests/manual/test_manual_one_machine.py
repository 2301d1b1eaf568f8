"""Runs the examples of the manual that need one machine, and that test_pages.py cannot run as they are."""

from __future__ import annotations

import json
import re
import shlex
import sys
import tomllib
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from tests.manual.examples import ROOT, Block, examples_of, read
from tests.manual.manual import Command, commands
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

TOOLS = """
from snakepit import tool

@tool
def train(rate: float) -> float:
    return 2 * rate
"""
ACCESS = """
import json, sys, snakepit
rules = json.load(sys.stdin)
snakepit.connect(principal="alice").create_session("access").register("x", 1, access=rules)
assert snakepit.connect(principal="team-a").session("access")["x"] == 1
try:
    snakepit.connect(principal="team-a").session("access")["x"] = 2
except snakepit.errors.Denied:
    print("denied")
"""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    network = Network(tmp_path_factory.mktemp("manual"))
    yield network
    network.close()


@pytest.fixture(scope="module")
def laptop(network: Network) -> Machine:
    """A machine with the cluster of docs/guides/console.md. Its file `up` has the output of the start."""
    machine = network.add("laptop", "10.0.0.11")
    up, _ = commands(read("docs/guides/console.md")[0].text)
    (machine.home / "up").write_text(machine.run(up.text))
    return machine


def ask(machine: Machine, arguments: str) -> Any:
    return json.loads(machine.run(f"snakepit -o json {arguments} 2> /dev/null"))


def members(machine: Machine) -> list[int]:
    return sorted(node["node"] for node in ask(machine, "cluster status"))


@examples_of("docs/guides/console.md")
def test_console(laptop: Machine, examples: list[Block]) -> None:
    [block] = examples
    up, console = commands(block.text)
    up.check((laptop.home / "up").read_text())
    assert "<html" in laptop.run(f"curl -fsSL {up.output[0].split()[-1]}")
    browser = laptop.home / "browser"
    browser.write_text('#!/bin/sh\ncurl -fsSL "$1" -o partial && mv partial page\n')
    browser.chmod(0o755)
    # It runs until the network ends.
    laptop.start(console.text, {"BROWSER": str(browser)})
    wait_until((laptop.home / "page").exists)
    assert "<html" in (laptop.home / "page").read_text()


@examples_of("docs/guides/mcp.md", "Connect a client", "json")
def test_settings_for_mcp_clients(laptop: Machine, examples: list[Block]) -> None:
    for block in examples:
        assert block.text in (laptop.home / "up").read_text()


@examples_of("docs/reference/commands.md", "Files and pipes")
def test_files_and_pipes(laptop: Machine, examples: list[Block]) -> None:
    files = {
        "config.json": '{"depth": 3}',
        "all.json": '{"prompt": "Be brief."}',
        "parameters.json": '{"rate": 0.25}',
        "training.py": TOOLS,
    }
    for name, text in files.items():
        (laptop.home / name).write_text(text)
    laptop.run(
        f'snakepit pool add training --adapter training --size 1 --set cwd="$PWD" --wait 60s {python()}'
    )
    laptop.run("snakepit session create demo || true; snakepit var set state ready -s demo")
    [block] = examples
    *_, called, _, _, watched = [laptop.run(command.text) for command in commands(block.text)]
    assert "0.5" in called
    assert "ready" in watched
    assert json.loads(laptop.run("snakepit var get config -s demo")) == {"depth": 3}
    assert "Be brief." in laptop.run("snakepit program get prompt")
    for export in ("cat demo.json", "zcat demo.json.gz"):
        assert "depth" in laptop.run(export)


@examples_of("docs/reference/commands.md", "Concurrent updates")
def test_shared_values(laptop: Machine, examples: list[Block]) -> None:
    laptop.run("snakepit session create demo || true; snakepit var set earlier 1 -s demo")
    # The session is younger than the ten minutes of the page.
    moment = datetime.now(UTC).isoformat(timespec="milliseconds")
    [block] = examples
    *changes, rollback = commands(block.text)
    added, *_ = [laptop.run(command.text) for command in changes]
    assert added.endswith("with the value 1\n")
    assert json.loads(laptop.run("snakepit var get chat -s demo")) == [{"role": "user"}]
    laptop.run(f"! {{ {changes[-1].text}\n}}")
    laptop.run(rollback.text.replace("--at 10m", f"--at {moment}"))
    names = laptop.run("snakepit var ls -s demo")
    assert "earlier" in names
    assert not re.search("visits|chat|mode", names)


@examples_of("docs/reference/commands.md", "Bulk deletion")
def test_many_objects(laptop: Machine, examples: list[Block]) -> None:
    laptop.run("for name in job-1 job-2 jobs; do snakepit session create $name; done")
    [block] = examples
    for command in commands(block.text):
        laptop.run(command.text)
    assert re.findall(r"job[\w-]*", laptop.run("snakepit session ls")) == ["jobs"]


@examples_of("docs/operations/security.md", "Access rules")
def test_access_rules(laptop: Machine, examples: list[Block]) -> None:
    [rules] = examples
    assert laptop.run(f"python -c {shlex.quote(ACCESS)}", rules.text) == "denied\n"


@examples_of("docs/operations/pools.md", "Worker supervision")
def test_error_of_a_pool(laptop: Machine, examples: list[Block]) -> None:
    [error] = examples
    (laptop.home / "broken.py").write_text("import no_such_library\n")
    add = f'snakepit pool add train --adapter broken --size 1 --set cwd="$PWD" --wait 60s {python()}'
    output = laptop.run(f"! {add}; snakepit pool rm train")
    # Any node can be the first to fail.
    lines = re.sub("on node 2: |/opt/train/bin/python", "…", error.text).splitlines()
    Command("", add, lines).check(output)


@examples_of("docs/operations/operating.md", "The cluster does not respond")
def test_node_says_whether_it_is_ready(laptop: Machine, examples: list[Block]) -> None:
    [block] = examples
    curl, journal = block.text.splitlines()
    assert "log" in laptop.run(f"{curl} --fail --silent")
    # This machine has no systemd.
    [unit] = re.findall(r"^journalctl --unit (\S+)", journal)
    assert (ROOT / f"packaging/{unit}.service").exists()


@examples_of("docs/operations/cluster.md", "Add and remove nodes", name="resizing")
@examples_of("docs/operations/cluster.md", "Replace a node", name="replacing")
def test_members(laptop: Machine, resizing: list[Block], replacing: list[Block]) -> None:
    # test_manual_servers.py runs the second block of each section.
    [resize, _], [replace, _] = resizing, replacing
    add, remove = resize.text.splitlines()
    laptop.run(add)
    assert members(laptop) == [1, 2, 3, 4, 5]
    laptop.run(remove)
    assert members(laptop) == [1, 2, 3]
    laptop.run("snakepit cluster kill 3")
    laptop.run(replace.text)
    assert members(laptop) == [1, 2, 6]


@examples_of("docs/reference/settings.md")
def test_smallest_settings_file(network: Network, examples: list[Block]) -> None:
    [settings] = examples
    machine = network.add("small", "10.0.0.12")
    (machine.home / "node.toml").write_text(settings.text)
    machine.run('snakepit node --config node.toml > "$MACHINE/log" 2>&1 &')
    [init] = re.findall(r"`(snakepit cluster init [^`]*)`", (ROOT / settings.page).read_text())
    machine.run(init)
    wait_until(lambda: machine.run("snakepit call add a=2 b=40 || true") == "42\n")


@examples_of("docs/operations/pools.md", language="toml", name="labels")
@examples_of("docs/reference/telemetry.md")
def test_parts_of_settings_files(network: Network, examples: list[Block], labels: list[Block]) -> None:
    machine = network.add("settings", "10.0.0.13")
    for block in (*examples, *labels):
        (machine.home / "node.toml").write_text(block.text)
        required = "--set node.id=1 --set node.cluster_id=demo --data-dir data"
        printed = tomllib.loads(machine.run(f"snakepit node --config node.toml {required} --print-config"))
        assert contains(printed, tomllib.loads(block.text)), printed


def contains(whole: Any, part: Any) -> bool:
    if isinstance(part, dict):
        return all(key in whole and contains(whole[key], value) for key, value in part.items())
    return bool(whole == part)


def python() -> str:
    """The option for workers with the packages of the tests."""
    return f"--python {shlex.quote(sys.executable)}"
