"""`cluster up --from` a stopped cluster gives the same cluster, except for its archives and the options."""

from __future__ import annotations

import json
import re
import tomllib
from typing import Any

from tests.removal.shops import add_user
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes

pytestmark = needs_nodes

EDITS = """
# The shop has large batches.
[limits]
batch_variables_max = {batch}

[[pool]]
name = "extra"
adapter = "snakepit.demo"
size = 0
env_file = "{home}/shop/secrets/extra.env"
"""


def settings_of(machine: Machine, folder: str) -> dict[str, Any]:
    files = (machine.home / folder).glob("node-*/node.toml")
    return {file.parent.name: tomllib.loads(file.read_text()) for file in files}


def edit(machine: Machine, path: str, old: str, new: str) -> None:
    file = machine.home / path
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new, 1))


def ask(machine: Machine, command: str) -> Any:
    return json.loads(machine.run(f"snakepit {command} -o json 2> /dev/null"))


def description(machine: Machine) -> Any:
    nodes = [(it["node"], it["client"], it["role"] == "learner") for it in ask(machine, "cluster status")]
    keys = machine.run("cat shop/node.key shop/cluster.key shop/cluster.pub shop/secrets/extra.env")
    return nodes, keys, [it["name"] for it in ask(machine, "pool ls")], ask(machine, "user ls")


def test_everything_is_kept_and_nothing_is_added(network: Network) -> None:
    machine, laptop = network.add("machine", "10.0.0.1"), network.add("laptop", "10.0.0.11")
    machine.run("mkdir -p .local/state/snakepit; ln -s ~/shop .local/state/snakepit/default")
    up = "snakepit cluster up --dir shop --detach"
    machine.run(f"{up} --address 10.0.0.1 --nodes 2 --workers 0 --heartbeat-ms 500")
    machine.run("snakepit cluster add --no-vote; snakepit cluster remove 2; snakepit cluster down")
    machine.run("mkdir shop/secrets; echo A=1 > shop/secrets/extra.env")
    for node in (1, 3):
        with (machine.home / f"shop/node-{node}/node.toml").open("a") as file:
            file.write(EDITS.format(batch=node, home=machine.home))
    machine.run(up)
    user = add_user(machine)
    laptop.run("snakepit session create kept", environment=user)
    before = description(machine)
    texts = machine.run("cat shop/node-[13]/node.toml")

    machine.run("snakepit cluster down; mv shop old")
    assert "warning" not in machine.run(f"{up} --from old")
    machine.run(f"rm -r old; snakepit cluster down; {up}")
    assert description(machine) == before
    assert machine.run("cat shop/node-*/node.toml") == texts
    assert machine.run("stat -c %a shop/node.key shop/cluster.key").split() == ["600", "600"]
    laptop.run("snakepit session show kept", environment=user)

    # A single data directory belongs to the cluster too, and nothing may refer to the old folder.
    machine.run("snakepit cluster down; snakepit cluster up --dir new --from shop/node-1/data --detach")
    machine.run("rm -r shop; snakepit cluster down --dir new; snakepit cluster up --dir new --detach")
    assert "/shop/" not in machine.run("cat new/node-*/node.toml")
    laptop.run("snakepit session show kept", environment=user)


def test_options_win_and_archives_are_not_inherited(network: Network) -> None:
    machine = network.add("machine", "10.0.0.1", "10.0.0.2")
    machine.run("snakepit cluster up --dir old --address 10.0.0.1 --workers 1 --detach")
    machine.run(
        "snakepit pool add shop --adapter snakepit.demo --size 0", environment={"SNAKEPIT_CLUSTER_DIR": "old"}
    )
    machine.run("snakepit cluster down --dir old; mkdir archive; mv old/node-1/data disk")
    home, path = machine.home, "old/node-1/node.toml"
    edit(machine, path, f"{home}/old/node-1/data", f"{home}/disk")
    edit(machine, path, "size = 1", "size = 5\nslots = 3")
    edit(machine, path, "[listen]", '[listen]\nweb = "127.0.0.1:8080"')
    archives = f'[archive]\nurl = "{home}/archive"\ninterval_s = 7\nlocal_bytes_max = 1000000\n'
    places = f'[audit]\narchive_dir = "{home}/segments"\ncheckpoint_dir = "{home}/checkpoints"'
    edit(machine, path, "[audit]", f"[raft]\nheartbeat_interval_ms = 99\n{archives}{places}")

    options = "--nodes 2 --base-port 8001 --address 10.0.0.2 --workers 1 --heartbeat-ms 500"
    output = machine.run(f"snakepit cluster up --dir new --from old {options} --detach")
    assert "copied: archive.local_bytes_max, archive.url, audit.archive_dir, audit.checkpoint_dir\n" in output
    assert f"data is in {home}/disk" in output
    nodes = settings_of(machine, "new")
    for number in (1, 2):
        node = nodes[f"node-{number}"]
        assert node["advertise"]["client"] == f"10.0.0.2:800{number}"
        assert node["node"]["data_dir"] == f"{home}/new/node-{number}/data"
        assert "web" not in node["listen"]
        assert (node["archive"], list(node["audit"])) == ({"interval_s": 7}, ["signing_key"])
        assert node["raft"]["heartbeat_interval_ms"] == 500
        assert [(pool["size"], pool["slots"]) for pool in node["pool"]] == [(1, 3)]
    machine.run("cmp old/node.key new/node.key; snakepit cluster down --dir new")

    output = machine.run("snakepit cluster up --dir idle --from old --workers 0 --detach")
    assert "has removed these pools: shop\n" in output
    assert "pool" not in settings_of(machine, "idle")["node-1"]
    machine.run("snakepit cluster down --dir idle")

    edit(machine, path, "interval_s", "misspelled")
    output = machine.run("! snakepit cluster up --dir wrong --from old --detach && test ! -e wrong")
    assert f"settings from {home}/old" in output


def test_old_nodes_on_other_machines_stop_and_join_again(network: Network) -> None:
    a, b = network.add("a", "10.0.0.1"), network.add("b", "10.0.0.2")

    def join() -> None:
        [command] = re.findall(r"snakepit cluster join .*", a.run("snakepit cluster invite"))
        b.run(f"{command} --detach")

    a.run("snakepit cluster up --address 10.0.0.1 --workers 0 --heartbeat-ms 500 --detach")
    join()
    a.run("snakepit session create kept")
    b.run("snakepit cluster down")
    a.run("snakepit cluster down; mv .local/state/snakepit/default old")
    assert "nodes at 10.0.0.2:7001 are not part" in a.run("snakepit cluster up --from old --detach")
    assert "has replaced this one" in b.run("! snakepit cluster up --detach")
    b.run("mv .local/state/snakepit/default old")
    join()
    b.run("snakepit session show kept")
    assert {node["role"] for node in ask(a, "cluster status")} == {"leader", "follower"}
