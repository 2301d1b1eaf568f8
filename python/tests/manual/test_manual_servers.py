"""Runs the examples of the manual that need several machines. test_remote.py runs those of remote.md."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.manual.examples import Block, examples_of
from tests.manual.manual import Reader, commands
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import eventually

pytestmark = needs_nodes

START = "systemctl start snakepit"


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    network = Network(tmp_path)
    yield network
    network.close()


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """Three encrypted nodes, as in remote.md. The first machine has the key in its home folder."""
    network = Network(tmp_path_factory.mktemp("servers"))
    try:
        machines = [network.add(f"server-{number}", f"10.0.0.{number}") for number in (1, 2, 3)]
        machines[0].run("snakepit cluster keygen node.key")
        for number, machine in enumerate(machines, 1):
            machine.run(f"install -o snakepit -m 400 {machines[0].home}/node.key /etc/snakepit/node.key")
            configure(machine, number, machine.address, '[node]\nkey = "/etc/snakepit/node.key"\n')
            machine.run(START)
        addresses = ",".join(f"{machine.address}:7001" for machine in machines)
        machines[0].run(f"snakepit cluster init --endpoints {addresses} --node-key node.key")
        yield machines
    finally:
        network.close()


def configure(machine: Machine, number: int, address: str, node: str = "[node]\ninsecure = true\n") -> None:
    """Write a settings file, which begins with this part of the section `node`."""
    (machine.folder / "etc/snakepit/node.toml").write_text(
        f'{node}id = {number}\ncluster_id = "team"\ndata_dir = "/var/lib/snakepit/data"\n[listen]\n'
        f'client = "{address}:7001"\npeer = "{address}:7101"\nhttp = "{address}:7201"\n'
        'web = "127.0.0.1:7301"\n'
    )


def add_user(servers: Sequence[Machine], arguments: str) -> str:
    """Returns the connection string."""
    command = f"snakepit user add {arguments} --node-key node.key --endpoints 10.0.0.1:7001 2> /dev/null"
    return servers[0].run(command).strip()


def token_of(connection_string: str) -> str:
    return connection_string.removeprefix("snakepit://").partition("@")[0]


@examples_of("docs/operations/cluster.md")
def test_create_move_add_and_replace(network: Network, examples: list[Block]) -> None:
    # test_manual_one_machine.py runs the two blocks for one machine.
    [_, add, _, replace, move] = examples
    machines = {n: network.add(f"server-{n}", f"10.0.0.{n}", f"10.1.0.{n}") for n in range(1, 7)}

    def start(subnet: str, *numbers: int) -> None:
        for number in numbers:
            configure(machines[number], number, f"{subnet}.{number}")
            machines[number].run(START)
        for number in numbers:
            eventually(partial(machines[number].run, f"curl -sS {subnet}.{number}:7201/readyz"))

    def run(command: str) -> str:
        return machines[1].run(command, environment={"SNAKEPIT_ENDPOINTS": "10.1.0.1:7001"})

    def members() -> list[int]:
        return sorted(
            node["node"] for node in json.loads(run("snakepit -o json cluster status 2> /dev/null"))
        )

    start("10.0.0", 1, 2, 3)
    run("snakepit cluster init --endpoints 10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001")
    run("snakepit session create kept --endpoints 10.0.0.1:7001")
    for stopping in [machines[number].start("systemctl stop snakepit") for number in (1, 2, 3)]:
        stopping.communicate()
    start("10.1.0", 1, 2, 3)
    run(move.text)
    assert "kept" in run("snakepit session ls")
    start("10.0.0", 4, 5, 6)
    run(add.text)
    assert members() == [1, 2, 3, 4, 5]
    run(replace.text)
    assert members() == [1, 2, 4, 5, 6]


@examples_of("docs/operations/security.md", "Users and access tokens")
@examples_of("docs/reference/commands.md", "Connections", name="connections")
@examples_of("docs/guides/mcp.md", "Authentication", name="mcp")
def test_user(
    servers: list[Machine],
    examples: list[Block],
    connections: list[Block],
    mcp: list[Block],
) -> None:
    [add] = examples
    machine = servers[0]
    reader = Reader({"": machine}, [])
    reader.type(add.text)
    string = reader.connection_string

    [form, login] = connections
    parts = {
        "TOKEN": token_of(string),
        "HOST:PORT": "10.0.0.2:7001",
        "PUBLIC_KEY": string.partition("key=")[2],
    }
    filled = re.sub("|".join(parts), lambda match: parts[match[0]], form.text.strip())
    # The second node can learn of the user a moment later.
    eventually(lambda: machine.run("snakepit session ls", environment={"SNAKEPIT_ENDPOINTS": filled}))
    machine.run("snakepit session create team-a/1", environment={"SNAKEPIT_ENDPOINTS": filled})
    (machine.home / "line.txt").write_text(string)
    for command in commands(login.text):
        machine.run(command.text, "" if "<" in command.text else string)
        assert "team-a/1" in machine.run("snakepit session ls; snakepit logout")

    # The address of the page is that of a proxy, which passes the header on.
    [settings] = mcp
    [server] = json.loads(settings.text.replace("sp_ann_…", token_of(string)))["mcpServers"].values()
    [(name, value)] = server["headers"].items()
    url = server["url"].replace("https://tools.example.com", "http://127.0.0.1:7301")
    request = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/list"})
    curl = f"curl -sS {url} -H 'content-type: application/json' -d '{request}'"
    assert "create_session" in machine.run(f"{curl} -H '{name}: {value}'")
    assert "create_session" not in machine.run(curl)


@examples_of("docs/reference/metrics.md")
@examples_of("docs/operations/remote.md", "TLS certificates", name="certificates")
def test_metrics_from_other_machines(
    servers: list[Machine], examples: list[Block], certificates: list[Block]
) -> None:
    [console, settings] = examples
    [add] = commands(console.text)
    [[certificate]] = [commands(block.text) for block in certificates]
    machine = servers[0]
    [string] = re.findall(r"snakepit://\S+", machine.run(add.text))
    output = machine.run(f"{certificate.text} --node-key node.key")
    assert (machine.home / "snakepit.pem").read_text().startswith("-----BEGIN CERTIFICATE-----")
    [shown], [name] = (re.findall(r"\w+\.snakepit", text) for text in (certificate.output[0], output))
    certificate.check(output.replace(name, shown))

    # Request what Prometheus would request with these settings.
    [job] = yaml.safe_load(settings.text.replace(shown, name))["scrape_configs"]
    collector = machine.network.add("collector", "10.0.0.12")
    shutil.copy(machine.home / "snakepit.pem", collector.home)
    tls = job["tls_config"]
    assert job["authorization"]["credentials_file"]
    [targets] = job["static_configs"]
    for target in targets["targets"]:
        curl = (
            f"curl -sS --cacert {Path(tls['ca_file']).name} --connect-to ::{target} "
            f"{job['scheme']}://{tls['server_name']}/metrics"
        )
        # A node can learn of the user a moment later.
        scrape = partial(collector.run, f"{curl} --fail -H 'authorization: Bearer {token_of(string)}'")
        assert "snakepit_build_info" in eventually(scrape)
        assert "snakepit_build_info" not in collector.run(curl)


@examples_of("docs/operations/backup.md", language="text", count=3)
def test_nightly_backup_and_restore(servers: list[Machine], examples: list[Block]) -> None:
    machine = servers[0]

    def mounted(text: str) -> str:
        return text.replace("/mnt/", f"{machine.home}/")

    writer = {"SNAKEPIT_ENDPOINTS": add_user(servers, "writer")}
    machine.run("snakepit session create demo; snakepit var set best 42 -s demo", environment=writer)
    [crontab, restore, replay] = examples
    variable, job = crontab.text.splitlines()
    name, file = variable.split("=")
    (machine.folder / file.removeprefix("/")).write_text(add_user(servers, "backup --role auditor"))
    machine.run(mounted("mkdir /mnt/backup /mnt/vault"))
    # Five fields say when the command runs.
    machine.run(mounted(job.split(maxsplit=5)[5]), environment={name: file})
    [manifest] = (machine.home / "backup/prod").glob("*Z-*.json")
    assert "best" in machine.run(re.sub(r"[\w-]+\.json", manifest.name, mounted(replay.text)))

    new = machine.network.add("new", "10.0.0.21")
    configure(new, 21, new.address)
    new.run(mounted(restore.text))
    new.run(START)
    get = ["snakepit", "var", "get", "best", "-s", "demo", "--endpoints", f"{new.address}:7001"]
    assert new.run(f"{shlex.join(get)} --timeout 60s 2> /dev/null") == "42\n"
