"""Wherever the procedure for one machine is interrupted, the hints lead to the same, running cluster."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.manual.examples import read
from tests.manual.manual import commands
from tests.removal.shops import add_user, connected_application, prepare_project
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import eventually

pytestmark = needs_nodes

[_PROCEDURE] = read("docs/operations/erase.md", "On one machine")
PAUSE, DOWN, MOVE, RESTORE, VERIFY, RESUME = (command.text for command in commands(_PROCEDURE.text))
UP = "snakepit cluster up --detach"
NEW, OLD = "~/.local/state/snakepit/default", "~/.local/state/snakepit/old"
# The restore is killed as soon as one of these conditions holds.
STAGES = [
    f"test -e {NEW}/restoring",
    f"test -e {NEW}/node-1/data/restoring.json -o -e {NEW}/cluster.json",
    f"test -e {NEW}/node-1/data/identity.json",
    f"test -e {NEW}/node-1/log",
    f"grep -qs pid {NEW}/cluster.json && test -s {NEW}/node-2/log",
    f"grep -qs '\"begun\": true' {NEW}/cluster.json",
]


def attempt(machine: Machine, command: str) -> str | None:
    """The hint of a command that fails."""
    output = machine.run(f"{command} || echo FAILED")
    return re.findall(r"hint: (.*)", output)[-1] if output.endswith("FAILED\n") else None


def follow(machine: Machine, command: str) -> None:
    """Run a command, and then what the first advice of each hint says."""
    pending = [command]
    for _ in range(6):
        if hint := attempt(machine, pending.pop(0)):
            named = re.findall(r"`(snakepit [^`]+)`", re.split(r";|, or ", hint)[0])
            assert named, hint
            pending = [
                RESTORE if "--from" in it else it.replace("cluster up", "cluster up --detach") for it in named
            ]
        if not pending:
            return
    pytest.fail(f"the hints after {command} go in circles")


def kill_restore(machine: Machine, stage: str) -> None:
    machine.run(f"{RESTORE} > /dev/null 2>&1 & until {stage}; do sleep 0.002; done; kill -9 $! || true; wait")


def finish(machine: Machine) -> None:
    machine.run("snakepit cluster status --wait 60s")
    machine.run(f"{VERIFY}; {RESUME}; rm -r {OLD}")

    def check() -> None:
        nodes = json.loads(machine.run("snakepit cluster status -o json 2> /dev/null"))
        states = sorted((node["role"], node["jobs_paused"]) for node in nodes)
        assert states == [("follower", False), ("leader", False)]

    # Each node reports its own state, and the follower applies the resume a moment later.
    eventually(check)


@pytest.mark.timeout(900)
def test_each_hint_leads_to_the_running_cluster(
    network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = prepare_project(tmp_path, monkeypatch)
    machine, laptop = network.add("machine", "10.0.0.1"), network.add("laptop", "10.0.0.11")
    machine.run(f"{UP} --address 10.0.0.1 --nodes 2 --workers 0; snakepit deploy {project}")
    with connected_application(laptop, add_user(machine)):
        # A step was skipped.
        machine.run(f"{PAUSE}; {MOVE}")
        follow(machine, RESTORE)
        # The first `cluster up` after the move finds no cluster, and creates an empty one.
        machine.run(f"{UP} --nodes 1 --base-port 8001 --workers 0")
        assert "move its directory away" in str(attempt(machine, RESTORE))
        machine.run(f"{DOWN}; mv {NEW} empty; {RESTORE}")
        # The next removal must not restore the directory that this one has left.
        machine.run(f"! {MOVE}")
        finish(machine)

        # After a kill, some operators repeat the command, and some just start the cluster.
        for number, stage in enumerate(STAGES):
            machine.run(f"{PAUSE}; {DOWN}; {MOVE}")
            kill_restore(machine, stage)
            follow(machine, [UP, RESTORE][number % 2])
            finish(machine)

        # Others go back.
        machine.run(f"{PAUSE}; {DOWN}; {MOVE}")
        kill_restore(machine, STAGES[1])
        machine.run(f"{DOWN} || true; rm -r {NEW}; mv -T {OLD} {NEW}; {UP}; {RESUME}")


def test_a_node_exits_unless_its_process_was_recorded(network: Network) -> None:
    machine = network.add("machine", "10.0.0.1")
    assert "was interrupted" in machine.run("! snakepit node --await-record < /dev/null")


def test_a_second_removal_does_not_restore_the_source_of_the_first(network: Network) -> None:
    machine = network.add("machine", "10.0.0.1")
    machine.run(f"{UP} --nodes 1 --workers 0; snakepit session create earlier; {DOWN}; {MOVE}")
    assert "sessions, up to 20" in machine.run(RESTORE)
    machine.run(f"snakepit session create later; {DOWN}; ! {MOVE}")
    assert "pass the moved directory to --from" in str(attempt(machine, RESTORE))
    machine.run(f"mv {NEW} {OLD}")
    assert "move the inner directory out" in str(attempt(machine, RESTORE))
    machine.run(f"mv {OLD}/default last; {UP} --from last; snakepit session show later")


def test_giving_up_a_restore_keeps_its_source_and_drops_its_keys(network: Network) -> None:
    machine = network.add("machine", "10.0.0.1")
    for name in ("a", "b"):
        machine.run(f"{UP} --dir data/{name} --nodes 1 --workers 0; {DOWN} --dir data/{name}")
    machine.run(f"! {UP} --dir data --from data/a --remove-session missing; test -e data/cluster.key")
    restore = f"{UP} --dir data --from data/b"
    names = str(attempt(machine, restore)).rpartition(": ")[2]
    machine.run(f"(cd data; rm -rf {re.sub(r',| and', '', names)}); {restore}")
    machine.run("cmp data/cluster.key data/b/cluster.key; test -e data/a/cluster.json")
