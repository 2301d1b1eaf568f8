"""Both transports and the command behind nginx and HAProxy, set up as in docs/operations/remote.md."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

import snakepit
from snakepit import LocalCluster, errors, tool
from snakepit._transport import _channels
from tests.manual.examples import Block, examples_of, read
from tests.support import debian, mcp_node, surfaces
from tests.support.authority import LOCALHOST, Authority
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, wait_until
from tests.transport.relay import Relay

pytestmark = needs_nodes

PAGE = "docs/operations/remote.md"
CLIENTS = ("http2-sync", "http2-async", "grpcio-sync", "grpcio-async", "command")
LARGE = "0123456789" * 25_000
NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder};
    uwsgi_temp_path {folder}; scgi_temp_path {folder};
    {servers}
}}
"""
# The names of the callers of all tools, once for each run.
RUNS: list[str] = []
MAY_END = threading.Event()


@tool
def pay(name: str) -> str:
    """Only the first run waits, so that a second one would report a success."""
    RUNS.append(name)
    if RUNS.count(name) == 1:
        MAY_END.wait(FOREVER_S)
    return "paid"


@tool
def measure(name: str, text: str) -> int:
    RUNS.append(name)
    return len(text)


@tool
def produce(name: str) -> str:
    RUNS.append(name)
    return LARGE


class Site:
    """A cluster with a user, and the files that its proxies need."""

    def __init__(self, cluster: LocalCluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        node = ("--endpoints", cluster.endpoints[0], "--node-key", str(folder / "node.key"))
        string = mcp_node.snakepit("user", "add", "ann", *node).strip()
        self._token, self._key = re.findall(r"sp_ann_[\w-]+|(?<=key=)[\w-]+", string)
        command = [os.environ["SNAKEPIT_BIN"], "cluster", "certificate", "--endpoints", string]
        printed = subprocess.run(command, capture_output=True, text=True, check=True)
        (folder / "snakepit.pem").write_text(printed.stdout)
        [self._name] = re.findall(r"\w+\.snakepit", printed.stderr)
        authority = Authority()
        private, public = authority.certify(x509.IPAddress(LOCALHOST))
        (folder / "ca.pem").write_bytes(authority.certificate())
        (folder / "certificate.key").write_bytes(private)
        (folder / "certificate.pem").write_bytes(public + private)
        self._programs = {"nginx": debian.nginx(folder), "haproxy": debian.haproxy(folder)}

    def string(self, route: str, address: str) -> str:
        trust = f"key={self._key}" if route == "direct" else f"ca={self.folder}/ca.pem"
        return f"snakepit://{self._token}@{address}/?{trust}"

    @contextlib.contextmanager
    def proxy(self, example: Block, port: int, nodes: Sequence[str]) -> Iterator[str]:
        """The address of a proxy. It uses the first node for as long as it can."""
        text = example.text.replace("NAME.snakepit", self._name)
        text = re.sub(r"/etc/(nginx|haproxy)", str(self.folder), text)
        text = re.sub(r":?\b443\b", f"127.0.0.1:{port}", text)
        # HAProxy would use the others only after its next checks, and refuse a repeated call until then.
        first = "observe layer4 error-limit 1 on-error mark-down" if example.language == "haproxy" else ""
        for number, node in enumerate(nodes, 1):
            text = text.replace(f"10.0.0.{number}:7001", f"{node} {first if number == 1 else 'backup'}")
        with self.run(example.language, text, port):
            yield f"127.0.0.1:{port}"

    @contextlib.contextmanager
    def run(self, program: str, settings: str, port: int) -> Iterator[None]:
        file = self.folder / f"{port}.conf"
        if program == "nginx":
            file.write_text(NGINX.format(folder=self.folder, servers=settings))
            arguments = ["-e", str(self.folder / "log"), "-c", str(file)]
        else:
            file.write_text(settings)
            arguments = ["-db", "-n", "200", "-f", str(file)]

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        with subprocess.Popen([self._programs[program], *arguments]) as process:
            try:
                wait_until(lambda: process.poll() is not None or listens())
                assert process.poll() is None
                yield
            finally:
                process.kill()


class Python:
    """A caller with a client of its own, so that a test sees each request on its own connection."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def get(self, name: str) -> Any:
        return self._client.session("s").get(name)

    def put(self, name: str, value: str) -> None:
        self._client.session("s").put(name, value)

    def call(self, function: str, **arguments: str) -> Any:
        # HAProxy treats the first request of a connection differently.
        self._client.ping()
        return self._client.call(function, **arguments).value

    def watch(self, name: str, stack: contextlib.ExitStack) -> Iterator[Any]:
        updates = stack.enter_context(self._client.session("s").watch(name, initial=True))
        return (update.value for update in updates)


class Command:
    """The same for the command."""

    def __init__(self, string: str) -> None:
        self._options = ("--endpoints", string, "--timeout", f"{WAIT_S:.0f}s", "-o", "json")

    def get(self, name: str) -> Any:
        return self._run("var", "get", "-s", "s", name)["value"]

    def put(self, name: str, value: str) -> None:
        self._run("var", "set", "-s", "s", name, "-", data=value)

    def call(self, function: str, **arguments: str) -> Any:
        return self._run("call", function, "--json", "-", data=arguments)

    def watch(self, name: str, stack: contextlib.ExitStack) -> Iterator[Any]:
        command = [os.environ["SNAKEPIT_BIN"], "var", "watch", "-s", "s", name, "--initial", *self._options]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        assert process.stdout is not None
        return (json.loads(line)["variable"]["value"] for line in process.stdout)

    def _run(self, *arguments: str, data: object = None) -> Any:
        command = [os.environ["SNAKEPIT_BIN"], *arguments, *self._options]
        done = subprocess.run(command, input=json.dumps(data), capture_output=True, text=True, check=False)
        if done.returncode:
            raise errors.SnakepitError(done.stderr, maybe_done="may have" in done.stderr)
        return json.loads(done.stdout)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("proxies")
    mcp_node.snakepit("cluster", "keygen", str(folder / "node.key"))
    with (
        local_cluster(3, environment={"SNAKEPIT_NODE__KEY": str(folder / "node.key")}) as cluster,
        cluster.connect(timeout_s=WAIT_S) as client,
        snakepit.serve([pay, measure, produce], cluster.endpoints, name="shop", slots=32, timeout_s=WAIT_S),
    ):
        client.create_session("s").put("large", LARGE)
        yield Site(cluster, folder)


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    RUNS.clear()
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def caller(stack: contextlib.ExitStack, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], Any]:
    def caller(kind: str, string: str) -> Python | Command:
        if kind == "command":
            return Command(string)
        transport, surface = kind.split("-")
        monkeypatch.setenv("SNAKEPIT_TRANSPORT", transport)
        client = contextlib.contextmanager(surfaces.connect)(surface, string, timeout_s=WAIT_S)
        return Python(stack.enter_context(client))

    return caller


def both(haproxy: list[Block]) -> list[Block]:
    [example] = haproxy
    return [*read(PAGE, "Load balancers and proxies", "nginx"), example]


def assert_success(futures: dict[str, Any]) -> None:
    failures = [f"{name}: {future.exception()!r}" for name, future in futures.items() if future.exception()]
    assert not failures, "\n".join(failures)


@contextlib.contextmanager
def written_once(site: Site, names: Iterable[str]) -> Iterator[None]:
    """Create variables, and check at the end that each has got the large value with one write."""
    with site.cluster.connect(timeout_s=WAIT_S) as client:
        session = client.session("s")
        versions = {name: session.put(name, "") for name in names}
        yield
        for name, version in versions.items():
            variable = session.variable(name)
            assert (name, variable.value == LARGE, variable.version) == (name, True, version + 1)


def test_proxies_see_the_name_of_the_server(
    site: Site, caller: Any, stack: contextlib.ExitStack, reserve_port: Callable[[], int]
) -> None:
    port, node = reserve_port(), site.cluster.endpoints[0]
    listen = f"listen 127.0.0.1:{port} http2"
    servers = (
        f"server {{ {listen} default_server; return 403; }}"
        f"server {{ {listen}; server_name 127.0.0.1; location / {{ grpc_pass {node}; }} }}"
    )
    stack.enter_context(site.run("nginx", servers, port))
    assert [kind for kind in CLIENTS if caller(kind, f"127.0.0.1:{port}").get("large") != LARGE] == []


@examples_of(PAGE, "HAProxy")
def test_slow_link(
    site: Site,
    caller: Any,
    stack: contextlib.ExitStack,
    reserve_port: Callable[[], int],
    monkeypatch: pytest.MonkeyPatch,
    examples: list[Block],
) -> None:
    # Each large message needs 10 s. That is more than an attempt has, and more than a ping may take.
    monkeypatch.setattr(_channels, "KEEPALIVE_MS", 3000)
    nodes = site.cluster.endpoints
    routes = {"direct": nodes[0]}
    for example in both(examples):
        routes[example.language] = stack.enter_context(site.proxy(example, reserve_port(), nodes))
    threads = stack.enter_context(ThreadPoolExecutor(4 * len(CLIENTS)))
    stack.enter_context(written_once(site, [f"slow-{route}-{kind}" for route in routes for kind in CLIENTS]))
    reads, writes, calls = {}, {}, {}
    for route, address in routes.items():
        relay = stack.enter_context(contextlib.closing(Relay(address, bytes_per_s=len(LARGE) / 10)))
        string = site.string(route, relay.address)
        # The relay runs in this process, and looks like a dead node if it stands still. So the routes take
        # turns, and no client is made during a transfer.
        callers = {kind: [caller(kind, string) for _ in range(4)] for kind in CLIENTS}
        for kind, (reader, writer, sender, receiver) in callers.items():
            name = f"slow-{route}-{kind}"
            reads[f"read {name}"] = threads.submit(reader.get, "large")
            writes[name] = threads.submit(writer.put, name, LARGE)
            up, down = f"up {name}", f"down {name}"
            calls[up] = threads.submit(sender.call, "measure", name=up, text=LARGE)
            calls[down] = threads.submit(receiver.call, "produce", name=down)
        assert_success(reads | writes | calls)
    assert [name for name, done in reads.items() if done.result() != LARGE] == []
    assert [name for name, done in calls.items() if done.result() not in (LARGE, len(LARGE))] == []
    assert sorted(RUNS) == sorted(calls)


@examples_of(PAGE, "HAProxy")
def test_a_node_dies(
    site: Site,
    caller: Any,
    stack: contextlib.ExitStack,
    reserve_port: Callable[[], int],
    examples: list[Block],
) -> None:
    first, *others = site.cluster.endpoints
    relay = stack.enter_context(contextlib.closing(Relay(first, bytes_max=len(LARGE) / 2)))
    strings = {}
    for example in both(examples):
        address = stack.enter_context(site.proxy(example, reserve_port(), [relay.address, *others]))
        strings |= {f"{example.language}-{kind}": (kind, site.string("proxy", address)) for kind in CLIENTS}
    threads = stack.enter_context(ThreadPoolExecutor(3 * len(strings)))
    stack.enter_context(written_once(site, strings))
    stack.callback(MAY_END.set)

    calls = {name: threads.submit(caller(*way).call, "pay", name=name) for name, way in strings.items()}
    wait_until(lambda: set(RUNS) == set(calls))
    reads = {f"read {name}": threads.submit(caller(*way).get, "large") for name, way in strings.items()}
    writes = {name: threads.submit(caller(*way).put, name, LARGE) for name, way in strings.items()}
    # The node dies while half of each large message has passed.
    wait_until(lambda: len(relay.stuck) >= len(reads | writes))
    site.cluster.kill(1)
    stack.callback(site.cluster.start, 1)

    failures = {name: call.exception() for name, call in calls.items()}
    wait([*reads.values(), *writes.values()])
    assert sorted(RUNS) == sorted(calls)
    assert_success(reads | writes)
    assert {name: error for name, error in failures.items() if not getattr(error, "maybe_done", False)} == {}
    assert [name for name, done in reads.items() if done.result() != LARGE] == []


@examples_of(PAGE, "HAProxy")
def test_watches_leave_a_frozen_node(
    site: Site,
    caller: Any,
    stack: contextlib.ExitStack,
    reserve_port: Callable[[], int],
    examples: list[Block],
) -> None:
    *others, last = site.cluster.endpoints
    threads = stack.enter_context(ThreadPoolExecutor(2 * len(CLIENTS)))
    relay = stack.enter_context(contextlib.closing(Relay(last)))
    session = stack.enter_context(site.cluster.connect(timeout_s=WAIT_S)).session("s")
    session.put("watched", "before")
    watches = {}
    for example in both(examples):
        address = stack.enter_context(site.proxy(example, reserve_port(), [relay.address, *others]))
        for kind in ("http2-sync", "grpcio-sync", "command"):
            watcher = caller(kind, site.string("proxy", address))
            watches[f"{example.language}-{kind}"] = watcher.watch("watched", stack)

    def next_values() -> dict[str, Any]:
        pending = {name: threads.submit(next, values, None) for name, values in watches.items()}
        wait(pending.values(), WAIT_S)
        return {name: value.result() for name, value in pending.items() if value.done()}

    assert next_values() == dict.fromkeys(watches, "before")
    relay.is_mute = True
    session.put("watched", "after")
    assert next_values() == dict.fromkeys(watches, "after")
