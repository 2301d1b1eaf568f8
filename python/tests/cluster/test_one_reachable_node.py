"""Runs every command on a laptop that can reach the cluster only through one address."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from tests.support import debian, mcp_node
from tests.support.authority import Authority
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import eventually

pytestmark = needs_nodes

GATEWAY = "10.0.0.9"
NODE = """
[node]
id = {id}
cluster_id = "team"
data_dir = "/var/lib/snakepit/data"
key = "/etc/snakepit/node.key"
[listen]
client = "10.0.0.{id}:7001"
peer = "10.0.0.{id}:7101"
[raft]
heartbeat_interval_ms = 1000
election_timeout_min_ms = 4000
election_timeout_max_ms = 5000
"""
# Port 7001 leads to one node, like `kubectl port-forward`. Port 443 picks another node for each request.
HAPROXY = """
defaults
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen forward
    bind :7001
    server two 10.0.0.2:7001
listen balancer
    mode http
    balance roundrobin
    bind :443 ssl crt certificate.pem alpn h2
    default-server ssl alpn h2 ca-file root.pem sni str({name}) verifyhost {name}
    server one 10.0.0.1:7001
    server two 10.0.0.2:7001
    server three 10.0.0.3:7001
"""
# These commands use only files and processes of the machine that runs them.
LOCAL = {
    *("init", "dev", "node", "restore", "log keygen"),
    *(f"cluster {verb}" for verb in ("up", "kill", "start", "down", "keygen", "reinstate")),
    *(f"gen {verb}" for verb in ("adapter", "commands", "completions", "man")),
}
# Any node answers these alone. After `=>` comes a part of the output.
ANY_NODE = """
session create s
session create sealed:s --subject ada
session ls => sealed:s
session show s
var register x 1 -s s
var set y 2 -s s
var set y 3 -s s
var rollback y 1 -s s
var depend x y -s s
var undepend x y -s s
var lock x --optimizer o --lease 1h -s s
var unlock x --force -s s
var access x --clear -s s
var add n 5 -s s
var append items 1 -s s
var get n -s s => 5
var show y -s s
var ls -s s => items
var history y -s s
var blame y -s s => eva
var rm x -s s
program put p {} -s s
program get p -s s
program ls -s s
program rm p -s s
session export s --out s.json
session import s.json --as copy
session fork s --at 0s --as fork
session rollback s --at 0s --dry-run
session set-ttl copy --ttl 2h
session rm copy fork
subject ls => ada
subject erase ada
tool ls => increment
tool show add
call increment name=n -s s => 6
call replay --tool increment --yes
job submit add a=2 b=40 -s s --name j --delay 1h
job cancel j@s
job retry j@s
job wait j@s => 42
job show j@s
job ls -s s
job submit count_stream count=2 -s s --name counts
job stream counts@s
job submit add a=1 b=1 -s s --name later --delay 1h
job stop later@s
job pause --wait
job resume
user add ann
user renew ann
user set ann --role auditor
user ls => ann
user rm ann
log replay -s s
log search value
log tail --from 1 --limit 1
log state --at 0s -s s
log diff 1 0s -s s
log blame s
log checkpoint
log prove 1
log export --out events
backup backups
log archive --through 2
log segments
bench --op set,get --clients 1 --warmup 0s --duration 50ms
cluster invite
"""


class Laptop:
    """Records which commands it has run."""

    def __init__(self, machine: Machine, string: str) -> None:
        self.machine = machine
        self.environment = {"SNAKEPIT_ENDPOINTS": string}
        self.lines: list[str] = []

    def run(self, line: str, code: int = 0) -> str:
        """Standard output and standard error. After a success, they don't mention any missing node."""
        self.lines.append(line)
        process = self.machine.start(f"snakepit {line}", self.environment)
        output, _ = process.communicate(timeout=120)
        assert process.returncode == code, f"{line}\n{output}"
        assert code or not re.search(r"no answer|no output from|does not list|unreachable", output), output
        return output

    def json(self, line: str) -> Any:
        self.run(f"{line} -o json > out.json")
        return json.loads((self.machine.home / "out.json").read_text())

    def first_line(self, line: str) -> str:
        """Start a command that runs until the end of the test."""
        self.lines.append(line)
        process = self.machine.start(f"snakepit {line}", self.environment)
        assert process.stdout is not None
        return process.stdout.readline().strip()

    def workers(self) -> dict[int, str]:
        """The id of the only worker on each node."""

        def read() -> dict[int, str]:
            workers = self.json("worker ls")
            assert [(w["node"], w["state"]) for w in workers] == [(n, "ready") for n in (1, 2, 3)], workers
            return {worker["node"]: worker["id"] for worker in workers}

        return eventually(read)


@pytest.fixture(scope="module")
def haproxy(tmp_path_factory: pytest.TempPathFactory) -> str:
    return debian.haproxy(tmp_path_factory.mktemp("haproxy"))


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Machine]]:
    """A cluster of three nodes, and two empty ones."""
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("UV_OFFLINE", "1")
    network = Network(tmp_path)
    try:
        machines = [network.add(f"server-{number}", f"10.0.0.{number}") for number in range(1, 6)]
        machines[0].run("snakepit cluster keygen node.key")
        for number, machine in enumerate(machines, 1):
            (machine.folder / "etc/snakepit/node.toml").write_text(NODE.format(id=number))
            machine.run(f"install -o snakepit -m 400 {machines[0].home}/node.key /etc/snakepit/node.key")
            machine.run("systemctl start snakepit")
        addresses = "10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001"
        machines[0].run(f"snakepit cluster init --endpoints {addresses} --node-key node.key --timeout 1m")
        yield machines
    finally:
        network.close()


@pytest.fixture(params=["forward", "balancer"])
def laptop(request: pytest.FixtureRequest, haproxy: str, servers: list[Machine]) -> Laptop:
    gateway, laptop = (
        servers[0].network.add("gateway", GATEWAY),
        servers[0].network.add("laptop", "10.0.0.10"),
    )
    laptop.run("ip route add unreachable 10.0.0.0/29")
    options = "--endpoints 10.0.0.1:7001 --node-key node.key"
    string = servers[0].run(f"snakepit user add eva --role admin {options} 2> /dev/null").strip()
    printed = servers[0].run(f"snakepit cluster certificate {options} 2>&1 > {gateway.home}/root.pem")
    authority = Authority()
    private, public = authority.certify(x509.IPAddress(IPv4Address(GATEWAY)))
    (laptop.home / "ca.pem").write_bytes(authority.certificate())
    (gateway.home / "certificate.pem").write_bytes(public + private)
    (gateway.home / "haproxy.cfg").write_text(HAPROXY.format(name=printed.split()[-1]))
    gateway.run(f"{haproxy} -D -n 200 -f haproxy.cfg > log 2>&1")
    if request.param == "forward":
        return Laptop(laptop, re.sub(r"@[^/]*", f"@{GATEWAY}:7001", string))
    return Laptop(laptop, re.sub(r"@.*", f"@{GATEWAY}:443/?ca=ca.pem", string))


def use_pools_and_workers(laptop: Laptop) -> None:
    pool = f"demo --adapter snakepit.demo.showcase --size 1 --python '{sys.executable}' --env COLOUR=teal"
    laptop.run(f"pool add {pool} --wait 1m")
    laptop.run("pool set demo journal=full --wait 1m")
    laptop.run("pool resize demo 1")
    assert len(laptop.json("pool ls")[0]["nodes"]) == 3
    assert "teal" in laptop.run("pool show demo")
    laptop.run("pool stats demo")
    laptop.run("worker logs")
    before = laptop.workers()
    assert "the new workers are ready" in laptop.run("worker restart --all --wait 1m")
    for verb, node in (("drain", 1), ("kill", 3)):
        workers = laptop.workers()
        assert not set(workers.values()) & set(before.values())
        assert laptop.json(f"worker {verb} {workers[node]}")["workers"] == [workers[node]]
    laptop.workers()
    # A relayed request has the name and the rights of its user, not those of the node that relays it.
    events = laptop.run("log replay --event WorkersControlled -o json").splitlines()
    assert [json.loads(event)["principal"] for event in events] == [{"name": "eva", "verified": True}] * 5
    token = re.findall(r"sp_bob_[\w-]+", laptop.run("user add bob"))[0]
    bob = Laptop(laptop.machine, re.sub(r"sp_eva_[\w-]+", token, laptop.environment["SNAKEPIT_ENDPOINTS"]))
    assert "teal" not in bob.run("pool show demo")
    assert "admin" in bob.run(f"worker kill {bob.workers()[3]}", code=1)
    assert "not found" in laptop.run("job answer missing@nowhere 1 true", code=1)


def inspect_all_nodes(laptop: Laptop) -> None:
    assert [node["up"] for node in laptop.json("cluster status --wait 1m")] == [True] * 3
    assert [node["ok"] for node in laptop.json("log verify")] == [True] * 3
    assert "increment" in laptop.run("calls")
    report = laptop.run("doctor")
    for finding in ("all 3 nodes answer", "3 of 3 workers are ready", r"chain heads +ok +all nodes have"):
        assert re.search(finding, report), report
    assert "6" in laptop.first_line("var watch n --initial -s s -o json")
    url = laptop.first_line("console --no-open")

    def check_console() -> None:
        page = laptop.machine.run(f"curl -fsS --noproxy '*' {url}")
        assert "3 of 3 responding" in page
        assert "cannot reach a leader" not in page

    # The console waits only a second for each node.
    eventually(check_console)


def deploy(laptop: Laptop) -> None:
    laptop.run("pool rm demo")
    laptop.machine.run("snakepit init chat; echo 'size = 1' >> chat/pyproject.toml")
    laptop.run("deploy chat")
    [first] = laptop.json("release ls")
    laptop.machine.run("echo '# changed' >> chat/chat_tools.py")
    laptop.run("deploy chat")
    for line in (f"release show {first['release']}", f"release get {first['release']}", "release rollback"):
        laptop.run(line)
    laptop.run("pool rm chat")


def change_members(laptop: Laptop) -> None:
    assert laptop.json("cluster transfer 3")["leader"] == 3
    assert laptop.json("cluster add 10.0.0.4:7001")["nodes"] == [4]
    assert laptop.json("cluster replace 4 --with 10.0.0.5:7001")["node"] == 5
    laptop.run("cluster remove 5")
    assert [node["node"] for node in laptop.json("cluster status")] == [1, 2, 3]
    # These two need a route to every node.
    laptop.run("cluster init --endpoints 10.0.0.1:7001 --timeout 100ms", code=3)
    laptop.run('cluster join "$SNAKEPIT_ENDPOINTS" --workers 0 --detach --wait 1s', code=3)


def test_every_command(laptop: Laptop) -> None:
    use_pools_and_workers(laptop)
    for line in ANY_NODE.strip().splitlines():
        command, _, expected = line.partition(" => ")
        assert expected in laptop.run(command)
    inspect_all_nodes(laptop)
    deploy(laptop)
    laptop.run("cluster certificate", code=0 if "key=" in laptop.environment["SNAKEPIT_ENDPOINTS"] else 2)
    laptop.run('login <<< "$SNAKEPIT_ENDPOINTS"')
    laptop.run("logout")
    change_members(laptop)

    listed = re.findall(r"^snakepit ([a-z][a-z -]*)$", mcp_node.snakepit("gen", "commands"), re.MULTILINE)
    names = {name for name in listed if " -" not in name and "help" not in name.split()}
    leaves = {name for name in names if not any(other.startswith(f"{name} ") for other in names)}
    assert leaves >= LOCAL
    missing = {
        name for name in leaves - LOCAL if not any(f"{it} ".startswith(f"{name} ") for it in laptop.lines)
    }
    assert not missing, "run these commands in this test, or add them to LOCAL"
