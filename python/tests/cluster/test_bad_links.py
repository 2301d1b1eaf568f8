"""Three nodes with TLS, whose peer network drops large packets, is slow or is cut. Clients have their own."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import eventually, wait_until

pytestmark = needs_nodes

NODE = """
[node]
id = {id}
cluster_id = "team"
data_dir = "/var/lib/snakepit/data"
key = "/etc/snakepit/node.key"
[listen]
client = "10.0.0.{id}:7001"
peer = "10.0.1.{id}:7101"
http = "127.0.0.1:7201"
web = "127.0.0.1:7301"
"""
# Without segmentation offload, each packet must fit the MTU of the bridge's port.
ADD_PEER_LINK = """
ip link add name peer-{id} type veth peer name eth1 netns server-{id}
ip link set peer-{id} master peers up
ip -n server-{id} link set eth1 gso_max_segs 1 up
ip -n server-{id} address add 10.0.1.{id}/24 dev eth1
"""
IDS = (1, 2, 3)
LARGE_WRITE = f"var set large {'x' * 8000} --session s --timeout 1m"
STALLED = "writes are pending, but none commits"


class Servers:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.machines: dict[int, Machine] = {
            node: network.add(f"server-{node}", f"10.0.0.{node}") for node in IDS
        }
        self.on_switch("ip link add name peers up type bridge")
        first = self.machines[1]
        first.run("snakepit cluster keygen node.key")
        for node, machine in self.machines.items():
            self.on_switch(ADD_PEER_LINK.format(id=node))
            (machine.folder / "etc/snakepit/node.toml").write_text(NODE.format(id=node))
            machine.run(f"install -o snakepit -m 400 {first.home}/node.key /etc/snakepit/node.key")
            machine.run("systemctl start snakepit")
        self.run("cluster init --timeout 1m")
        self.run("session create s")
        self.run("cluster status --wait 1m")

    def on_switch(self, script: str) -> None:
        subprocess.run([*self.network.inside(), "bash", "-euc", script], check=True)

    def set_mtu(self, mtu: int, *nodes: int) -> None:
        self.on_switch("\n".join(f"ip link set peer-{node} mtu {mtu}" for node in nodes))

    def start(self, command: str, *nodes: int) -> subprocess.Popen[str]:
        endpoints = ",".join(f"10.0.0.{node}:7001" for node in nodes or IDS)
        return self.machines[1].start(f"snakepit {command} --endpoints {endpoints} --node-key node.key")

    def run(self, command: str, code: int = 0) -> str:
        process = self.start(command)
        output, _ = process.communicate()
        assert process.returncode == code, output
        return output

    def leader(self) -> int:
        nodes = json.loads(eventually(lambda: self.run("cluster status -o json 2> /dev/null")))
        return int(max(nodes, key=lambda node: (node["role"] == "leader", node["term"]))["node"])

    def curl(self, node: int, target: str, options: str = "") -> str:
        return self.machines[node].run(f"curl -sS --noproxy '*' 'http://127.0.0.1:{target}' {options}")

    def is_ready(self, node: int) -> bool:
        return self.curl(node, "7201/readyz") == "ok"

    def metric(self, node: int, name: str, label: str = "") -> float:
        lines = self.curl(node, "7201/metrics").splitlines()
        samples = [line for line in lines if line.startswith((f"{name} ", f"{name}{{")) and label in line]
        return sum(float(line.split()[-1]) for line in samples)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    network = Network(tmp_path)
    try:
        yield Servers(network)
    finally:
        network.close()


def test_a_leader_whose_large_packets_are_dropped_is_replaced(servers: Servers) -> None:
    old = servers.leader()
    servers.set_mtu(1400, old)
    began = time.monotonic()
    servers.run(LARGE_WRITE)
    print(f"writes resumed after {time.monotonic() - began:.1f} s")

    def check_reports() -> None:
        assert [node for node in IDS if not servers.is_ready(node)] == [old]
        assert f"node {old} is not ready" in servers.run("cluster status")
        assert servers.metric(servers.leader(), "snakepit_voters_spare") == 0

    eventually(check_reports)
    servers.set_mtu(1500, old)
    servers.run("cluster status --wait 1m")
    eventually(lambda: servers.run(f"cluster transfer {old}"))
    servers.run(LARGE_WRITE)


def test_every_report_fails_while_no_node_can_replicate(servers: Servers) -> None:
    leader = servers.leader()
    servers.set_mtu(1400, *IDS)
    servers.start(LARGE_WRITE, leader)

    def check_reports() -> None:
        for node in IDS:
            assert f"[-]writes failed: {STALLED}" in servers.curl(node, "7201/readyz")
            assert servers.metric(node, "snakepit_ready") == 0
        assert servers.metric(leader, "snakepit_voters_spare") == -1
        assert STALLED in servers.run("cluster status", code=3)
        report = servers.run("doctor", code=1)
        assert "cannot serve writes" in report
        assert "MTU" in report
        assert "NTP" not in report

    eventually(check_reports)
    servers.run("session show s")
    servers.set_mtu(1500, *IDS)
    servers.run(LARGE_WRITE)
    servers.run("cluster status --wait 1m")


def test_large_writes_commit_over_a_slow_link(servers: Servers) -> None:
    leader = servers.leader()
    write = f"var set large{{}} {'x' * 120_000} --session s --timeout 2m"
    # A connection that was fast has a large send buffer.
    for number in range(8):
        servers.run(write.format(number))
    limit = "qdisc add dev eth1 root tbf rate 2mbit burst 8k latency 50ms"
    servers.on_switch(f"tc -n server-{leader} {limit}")
    for process in [servers.start(write.format(number), leader) for number in range(8)]:
        output, _ = process.communicate()
        assert process.returncode == 0, output


def test_a_node_that_is_cut_off_does_not_retry_web_requests(servers: Servers) -> None:
    token = servers.run("user add eva --role admin 2> /dev/null").partition("//")[2].partition("@")[0]
    options = f"-H 'authorization: Bearer {token}' -H 'content-type: application/json'"
    servers.run("cluster status --wait 1m")
    servers.on_switch("ip link set peer-3 nomaster")
    wait_until(lambda: not servers.is_ready(3))
    assert "not_ready" in servers.curl(3, "7301/v1/session?session=s", options)
    assert servers.metric(3, "snakepit_requests_total", 'code="unavailable"') == 1
