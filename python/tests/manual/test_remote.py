"""Runs the commands of remote.md on machines with their own addresses, and records what they send."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from cryptography import x509

from tests.manual.examples import Block, examples_of, read
from tests.manual.manual import Reader, commands
from tests.support.authority import Authority
from tests.support.debian import nginx
from tests.support.machines import Machine, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

PAGE = "docs/operations/remote.md"
THREE_SERVERS = "Production setup with systemd"
SERVERS = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
# Writes and calls until its input ends. Each request must succeed.
LOAD = """
import sys, threading, snakepit
ended = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), ended.set())).start()
client = snakepit.connect(sys.argv[1])
session = client.create_session(sys.argv[2])
written = 0
while not ended.is_set() or written <= 10:
    written += 1
    session.put("text", f"readable {written}")
    assert client.call("add", a=written, b=1).value == written + 1
assert session.get("text") == f"readable {written}"
print(written)
"""
# A TCP load balancer.
BALANCE = """
import asyncio, itertools
nodes = itertools.cycle(["10.0.0.1", "10.0.0.2", "10.0.0.3"])

async def forward(reader, writer):
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()
    writer.close()

async def accept(reader, writer):
    node_reader, node_writer = await asyncio.open_connection(next(nodes), 7001)
    await asyncio.gather(forward(reader, node_writer), forward(node_reader, writer))

async def main():
    server = await asyncio.start_server(accept, "0.0.0.0", 7001)
    await server.serve_forever()

asyncio.run(main())
"""


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    network = Network(tmp_path)
    yield network
    network.close()


def write_settings(servers: Sequence[Machine], settings: str) -> None:
    """Write the file of server `a`, and change the id and the addresses on the others, as the page says."""
    path = settings.partition("\n")[0].removeprefix("# /")
    for number, server in enumerate(servers, 1):
        text = settings.replace("id = 1\n", f"id = {number}\n").replace(SERVERS["a"], server.address)
        (server.folder / path).write_text(text)


@examples_of(PAGE, "Quick setup on two machines")
def test_two_machines_and_a_laptop(network: Network, examples: list[Block]) -> None:
    machines = [network.add(name, f"10.0.0.{number}") for number, name in enumerate(("a", "b", "laptop"), 1)]
    [block] = [example.text for example in examples]
    assert len(commands(block)) == 5
    Reader({machine.name: machine for machine in machines}, []).type(block)


@examples_of(PAGE, THREE_SERVERS)
def test_three_servers_a_laptop_and_a_colleague(network: Network, examples: list[Block]) -> None:
    servers = [network.add(name, address) for name, address in SERVERS.items()]
    ann = network.add("ann", "10.0.0.12")
    others = [network.add("laptop", "10.0.0.11"), ann]
    reader = Reader({machine.name: machine for machine in (*servers, *others)}, servers)
    packets = network.record()
    for block in examples:
        if block.language == "toml":
            write_settings(servers, block.text)
        else:
            reader.type(block.text)
    wait_until(lambda: "the token" in ann.run("snakepit session ls || true"))
    for server in servers:
        assert "— snakepit/team" in server.run("cat /var/lib/snakepit/checkpoints/*")
    sent = packets.read_bytes()
    assert len(sent) > 100_000
    for text in (b"team-a", b"sp_ann", b"sp_eva", b"showcase"):
        assert text not in sent


def begin_load(machine: Machine, endpoints: str) -> subprocess.Popen[str]:
    """Begin to write and to call tools with requests that must not fail."""
    return machine.start(f"python -c {shlex.quote(LOAD)} {shlex.quote(endpoints)} {machine.name}")


def end_load(load: subprocess.Popen[str]) -> None:
    """End it, and check that all requests have succeeded."""
    output, _ = load.communicate(timeout=60)
    assert load.returncode == 0, output
    assert int(output) > 10


@examples_of(PAGE, "Enable encryption on a running cluster")
def test_from_insecure_to_encryption(network: Network, examples: list[Block]) -> None:
    servers = [network.add(name, address) for name, address in SERVERS.items()]
    clients = [network.add("plain", "10.0.0.11"), network.add("encrypted", "10.0.0.12")]
    reader = Reader({machine.name: machine for machine in (*servers, *clients)}, servers)
    [create, move, settings, *_] = [block.text for block in read(PAGE, THREE_SERVERS)]
    settings = re.sub(r"\[audit\]\n(.+\n)+", "", settings)
    write_settings(servers, re.sub('key = ".*"', "insecure = true", settings))
    reader.type("each$ sudo systemctl enable --now snakepit")
    addresses = ",".join(f"{address}:7001" for address in SERVERS.values())
    reader.type(f"a$ snakepit cluster init --endpoints {addresses}")

    packets = network.record()
    plain = begin_load(clients[0], addresses)
    wait_until(lambda: b"readable" in packets.read_bytes())
    reader.type(create)
    reader.type(move)
    [use_key, add_user, count, refuse] = [block.text for block in examples]
    reader.type(use_key)
    reader.type(add_user)
    encrypted = begin_load(clients[1], reader.connection_string)
    end_load(plain)
    reader.type(count)
    packets = network.record()
    reader.type(refuse)
    end_load(encrypted)
    assert b"readable" not in packets.read_bytes()
    assert "only encrypted connections" in clients[0].run(
        f"snakepit session ls --endpoints {addresses} || true"
    )


def start_encrypted(network: Network) -> Reader:
    """Start the three servers as in the first part of the page, and log in on the laptop."""
    servers = [network.add(name, address) for name, address in SERVERS.items()]
    laptop = network.add("laptop", "10.0.0.11")
    reader = Reader({machine.name: machine for machine in (*servers, laptop)}, servers)
    [create, move, settings, start, *_] = read(PAGE, THREE_SERVERS)
    write_settings(servers, settings.text)
    for block in (create, move, start):
        reader.type(block.text)
    reader.type("laptop$ snakepit login")
    return reader


@examples_of(PAGE, "Load balancers and proxies")
@examples_of(PAGE, "TLS certificates", name="certificates")
def test_proxies(network: Network, examples: list[Block], certificates: list[Block]) -> None:
    reader = start_encrypted(network)
    laptop = reader.machines["laptop"]
    reader.type("laptop$ snakepit user add ann")
    token, key = re.findall(r"sp_ann_[\w-]+|(?<=key=)[\w-]+", reader.connection_string)
    # Ann reaches only the proxies. Packets to the nodes get lost, as in a firewall.
    ann = network.add("ann", "192.168.7.2")
    balancer = network.add("balancer", "192.168.7.1", "10.0.0.9")
    proxy = network.add("snakepit.example.com", "192.168.7.3", "10.0.0.8")
    ann.run(f"ip route add default via {balancer.address}")
    [balanced, settings, proxied] = [block.text for block in examples]
    strings = [
        text.strip().replace("sp_ann_…", token).replace("key=…", f"key={key}") for text in (balanced, proxied)
    ]

    balancer.run(f'python -c {shlex.quote(BALANCE)} > "$MACHINE/log" 2>&1 &')
    use(ann, strings[0], {})

    [certificate] = certificates
    [command] = commands(certificate.text)
    [name] = re.findall(r"\w+\.snakepit", laptop.run(command.text))
    authority = Authority()
    private, public = authority.certify(x509.DNSName(proxy.name))
    folder = proxy.folder / "etc/nginx"
    (folder / "certificate.key").write_bytes(private)
    (folder / "certificate.pem").write_bytes(public)
    shutil.copy(laptop.home / "snakepit.pem", folder)
    (folder / "conf.d").mkdir()
    (folder / "conf.d/snakepit.conf").write_text(settings.replace("NAME.snakepit", name))
    # Few requests for each connection, so that clients must connect again.
    (folder / "nginx.conf").write_text(
        "events {} http { keepalive_requests 20; include /etc/nginx/conf.d/*.conf; }"
    )
    program = nginx(network.folder)
    proxy.run(f'{program} -c /etc/nginx/nginx.conf > "$MACHINE/log" 2>&1')
    roots = ann.home / "ca.pem"
    roots.write_bytes(authority.certificate())
    # The variables by which Rust and gRPC find the authorities that a machine trusts.
    use(ann, strings[1], {"SSL_CERT_FILE": str(roots), "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(roots)})
    use(ann, f"{strings[1]}/?ca={roots}", {})

    # A machine that is off answers nothing. Without a limit of its own, nginx would wait for a minute.
    reader.machines["c"].run("ip address flush dev eth0")
    # This proxy has no connections to the nodes yet.
    fresh = network.add("fresh", "192.168.7.4", "10.0.0.7")
    fresh.run(f"ip neighbour replace {SERVERS['c']} lladdr 02:00:00:00:00:01 dev eth0")
    shutil.copytree(folder, fresh.folder / "etc/nginx", dirs_exist_ok=True)
    fresh.run(f'{program} -c /etc/nginx/nginx.conf > "$MACHINE/log" 2>&1')
    # curl does not give up and try again, as the clients do. Five zero bytes are an empty message.
    check = (
        f"curl -fsS --cacert {roots} --connect-to ::{fresh.address}: --max-time 45 --http1.1 -o /dev/null "
        "-H 'content-type: application/grpc' --data-binary @- "
        f"https://{proxy.name}/grpc.health.v1.Health/Check"
    )
    for _ in range(2 * len(SERVERS)):
        ann.run(check, "\0" * 5)
    assert re.search(f"timed out.*while connecting.*{SERVERS['c']}", fresh.log())
    # The first proxy has kept connections to that machine. The clients notice their silence.
    use(ann, f"{strings[1]}/?ca={roots}", {})


def use(machine: Machine, string: str, variables: dict[str, str]) -> None:
    """Use the cluster from the command line and from Python, for many requests."""
    machine.run("snakepit login", string, variables)
    machine.run("snakepit session ls", environment=variables)
    assert "42" in machine.run("snakepit call add a=2 b=40", environment=variables)
    program = (
        "import uuid, snakepit\n"
        "client = snakepit.connect()\n"
        "session = client.create_session(str(uuid.uuid4()))\n"
        "session.put('n', 0)\n"
        "with session.watch('n') as updates:\n"
        "    for n in range(1, 100):\n"
        "        session.put('n', n)\n"
        "        while next(updates).value < n: pass\n"
        "print(client.call('add', a=2, b=40).value)\n"
    )
    assert machine.run(f"python -c {shlex.quote(program)}", environment=variables) == "42\n"
