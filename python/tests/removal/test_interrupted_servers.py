"""Wherever the procedures for systemd and Kubernetes are interrupted, the hints lead to a running cluster."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from tests.manual.examples import read
from tests.manual.manual import commands
from tests.manual.test_remove_history import PAGE, SHOP, start_servers
from tests.removal.shops import add_user, connected_application
from tests.removal.test_interruptions import attempt
from tests.support.kubectl import NAMESPACE, PODS
from tests.support.machines import ROOT, Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import eventually, wait_until

pytestmark = needs_nodes

VOLUME = "/var/lib/snakepit"
KEY = "--node-key /run/secrets/snakepit/node.key"


def steps(heading: str) -> list[str]:
    return [command.text for block in read(PAGE, heading) for command in commands(block.text)]


def kill(machine: Machine, command: str, condition: str = "sleep 0.1") -> None:
    """Kill a command once a condition holds. It may have finished by then."""
    machine.run(
        f"setsid bash -c {shlex.quote(command)} > /dev/null 2>&1 & "
        f"until {condition}; do sleep 0.002; done; kill -9 -- -$! || true; wait"
    )


def cut_short(copy: str) -> str:
    return "! " + copy.replace(" | ", " | head -c 30000 | ")


def kill_restore(operator: Machine, restore: str, server: Machine) -> None:
    """Leave an unfinished restore. One that was too quick is undone."""
    data = server.folder / "var/lib/snakepit/data"
    while not (data / "restoring.json").exists():
        operator.run(f"rm -rf {data}")
        kill(operator, restore, f"test -e {data}/restoring.json -o -e {data}/identity.json")


def await_log(server: Machine, text: str) -> None:
    wait_until(lambda: text in server.log())


def check_cluster(laptop: Machine) -> None:
    def check() -> None:
        nodes = json.loads(laptop.run("snakepit cluster status -o json 2> /dev/null"))
        states = sorted((node["role"], len(node["removals"]), node["jobs_paused"]) for node in nodes)
        assert states == [("follower", 1, False), ("follower", 1, False), ("leader", 1, False)]

    eventually(check)
    assert "in 0 of" in laptop.run("snakepit log search hunter2")
    laptop.run("snakepit log verify")


@pytest.mark.timeout(600)
def test_systemd(shop_project: Path, network: Network, long_ago: dict[str, str]) -> None:
    pause, stop, move, move_checkpoints, copy, restore, verify, start, add, resume = steps("With systemd")
    reader = start_servers(network, long_ago, shop_project)
    (a, b, c), laptop = reader.servers, reader.machines["laptop"]
    with connected_application(laptop, add_user(laptop)):
        kill(laptop, pause)
        laptop.run(pause)

        # Only the first server was stopped, and is started again between its two moves.
        a.run(f"{stop}; {move}; {start}")
        wait_until((a.folder / "var/lib/snakepit/data/identity.json").exists)
        a.run(f"! {restore}")
        # The second server is done, but the third is forgotten after its stop.
        b.run(f"{stop}; {move}; {move_checkpoints}")
        c.run(stop)
        a.run(f"! {move}; {move_checkpoints}")
        b.run(cut_short(copy))
        b.run(copy)
        assert "stop that node first" in str(attempt(a, restore))
        a.run(stop)
        assert "restore into a new directory" in str(attempt(a, restore))
        a.run(f"mv {VOLUME}/data {VOLUME}/empty")

        kill_restore(a, restore, a)
        a.run(start)
        await_log(a, "run the same command again")
        a.run(f"{stop}; {restore}")
        kill(a, verify)
        (a.folder / "log").unlink()
        a.run(start)
        await_log(a, "the node is up")
        assert "stop that node first" in str(attempt(a, verify))
        a.run(f"{stop}; {verify}; {start}")

        c.run(start)
        await_log(c, "move this directory away, start the node again, and add it")
        c.run(f"{stop}; {move}; {move_checkpoints}; {start}")
        wait_until(lambda: "start the new node" in str(attempt(laptop, f"{add} --timeout 1s --wait 1s")))
        b.run(start)
        for delay_s in (0.05, 0.1, 0.2, 0.4):
            kill(laptop, add, f"sleep {delay_s}")
        laptop.run(add)
        kill(laptop, resume)
        laptop.run(resume)
    check_cluster(laptop)


def start_pods(network: Network, long_ago: dict[str, str], project: Path) -> tuple[list[Machine], Machine]:
    """Returns the pods, and a laptop with an administrator's login."""
    pods = [network.add(name, f"10.0.0.{number}") for number, name in enumerate(PODS, 1)]
    laptop = network.add("laptop", "10.0.0.11")
    for pod in pods:
        laptop.run(f"echo {pod.address} {pod.name}.snakepit.{NAMESPACE}.svc >> /etc/hosts")
    laptop.run(f"cp -r {ROOT}/packaging .")
    [_, create, *_] = read("docs/operations/remote.md", "Kubernetes")
    for command in commands(create.text):
        laptop.run(command.text, environment=long_ago)
    laptop.run(
        f"kubectl exec snakepit-1 -- snakepit user add eva --role admin --for never {KEY} | snakepit login"
    )
    laptop.run(f"{SHOP}; snakepit session rm shop", environment=long_ago)
    laptop.run(
        "kubectl delete statefulset snakepit --cascade=foreground; kubectl apply -f packaging/kubernetes.yaml"
    )
    laptop.run(f"snakepit cluster status --wait 60s; snakepit deploy {project}")
    return pods, laptop


@pytest.mark.timeout(600)
def test_kubernetes(shop_project: Path, network: Network, long_ago: dict[str, str]) -> None:
    """With a stand-in for kubectl. kubernetes/test_manual.py follows the page on a real cluster."""
    pause, delete, render, idle, wait, move, copy, restore, verify, apply, replace, ready, resume = steps(
        "On Kubernetes"
    )
    (first, _, third), laptop = start_pods(network, long_ago, shop_project)
    with connected_application(laptop, add_user(laptop)):
        # Each of these can be repeated.
        for command in (pause, delete, render, idle, wait):
            laptop.run(f"{command}\n{command}")

        # The loop is interrupted between the moves of the second pod, and so never reaches the third.
        laptop.run(move.replace("1 2 3", "1"))
        laptop.run(f"kubectl exec snakepit-2 -- mv -T {VOLUME}/data {VOLUME}/old")
        laptop.run(cut_short(copy))
        laptop.run(copy)

        # The first pod runs a node too early: before the restore, and after a killed one.
        start_first = f"{apply}; kubectl delete pod snakepit-1"
        idle_first = f"{idle}; kubectl delete pod snakepit-1"
        laptop.run(start_first)
        wait_until((first.folder / "var/lib/snakepit/data/identity.json").exists)
        assert "stop that node first" in str(attempt(laptop, restore))
        laptop.run(idle_first)
        assert "restore into a new directory" in str(attempt(laptop, restore))
        laptop.run(f"kubectl exec snakepit-1 -- mv {VOLUME}/data {VOLUME}/empty")
        kill_restore(laptop, restore, first)
        laptop.run(start_first)
        await_log(first, "run the same command again")
        laptop.run(f"{idle_first}; {restore}")
        kill(laptop, verify, "sleep 0.3")
        laptop.run(verify)

        # Only one pod is replaced at first.
        laptop.run(start_first)
        laptop.run(f"{apply}; {replace}")
        await_log(third, "move this directory away, start the node again")
        laptop.run(f"{idle}; kubectl delete pod snakepit-3; {move.replace('1 2 3', '3')}")
        laptop.run(f"{apply}; kubectl delete pod snakepit-3; {ready}")
        kill(laptop, resume)
        laptop.run(resume)
    check_cluster(laptop)
