"""Runs the manual's commands for Kubernetes on a real cluster, which scripts/kubernetes starts."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.manual.examples import Block, examples_of, read
from tests.manual.manual import commands
from tests.manual.test_remove_history import POLICY
from tests.support import podman as engine
from tests.support.clock import Clock
from tests.support.machines import ROOT
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster
from tests.support.waiting import eventually

SCRIPT = ROOT / "scripts/kubernetes"
KEY = "--node-key /run/secrets/snakepit/node.key"
COMMAND_S = 660
# Counts until its input ends. Each call must succeed, and count once.
LOAD = """
import sys, threading, time, snakepit
ended = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
client = snakepit.connect(timeout_s=120)
session, count = client.create_session("load"), 0
session["n"] = 0
while not ended.wait(0.1):
    count += 1
    assert client.call("increment", "load", name="n").value == count
print(count)
"""
HTTP_ADD = """
import http.client, os, re, socket, ssl, sys
connection = http.client.HTTPConnection(sys.argv[1], 7301)
plain = socket.create_connection(("snakepit.team.svc", 7301))
context = ssl.create_default_context(cadata=sys.argv[2])
connection.sock = context.wrap_socket(plain, server_hostname=sys.argv[1])
token = re.search("sp_[^@]*", open(os.environ["SNAKEPIT_ENDPOINTS"]).read())[0]
connection.request("POST", "/v1/call/add", '{"a": 2, "b": 40}', {"Authorization": f"Bearer {token}"})
print(connection.getresponse().read().decode())
"""
SECRET_TOOL = """
@tool("Return the key.")
def secret() -> str:
    import os
    return os.environ["API_KEY"]
"""


class Operator:
    """Types commands on the cluster's machine, where the names of pods don't resolve."""

    def __init__(self, state: Path, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self._state, self._stack = folder, state, stack
        programs = [os.path.dirname(path) for path in (os.environ["SNAKEPIT_BIN"], sys.executable)]
        self._environment = os.environ | {"PATH": os.pathsep.join([*programs, os.environ["PATH"]])}
        self._forward: subprocess.Popen[str] | None = None

    def start(self, script: str) -> subprocess.Popen[str]:
        print(time.strftime("%X"), "$", script.splitlines()[0], flush=True)
        command = [SCRIPT, "run", self._state, "bash", "-euo", "pipefail", "-c", script]
        pipe = subprocess.PIPE
        process = subprocess.Popen(
            command, cwd=self.folder, env=self._environment, stdin=pipe, stdout=pipe, text=True
        )
        # It ends with the cluster at the latest.
        return self._stack.enter_context(process)

    def run(self, script: str) -> str:
        process = self.start(script)
        output, _ = process.communicate(timeout=COMMAND_S)
        assert process.returncode == 0, f"$ {script}\n{output}"
        return output

    def type(self, block: Block, node_id: int = 0) -> None:
        for command in commands(block.text):
            if command.text.endswith(" &"):
                self.forward(command.text.removesuffix(" &"))
            else:
                self.run(command.text.replace(" ID ", f" {node_id} "))

    def forward(self, command: str) -> None:
        """Start `kubectl port-forward`, in place of the previous one."""
        if self._forward:
            self._forward.stdin.close()
            self._forward.wait()
        self._forward = self.start(f"{command} & read -r || kill $! || true; wait")
        assert "Forwarding" in self._forward.stdout.readline()

    def nodes(self, count: int = 3) -> dict[str, Any]:
        """Wait until the pods are ready, and are the only members. Returns the status of each."""

        def read() -> dict[str, Any]:
            status = f"kubectl exec snakepit-1 -- snakepit -o json cluster status --wait 2m {KEY}"
            nodes = json.loads(self.run(status))
            pods = [node["client"].partition(".")[0] for node in nodes]
            assert sorted(pods) == [f"snakepit-{number + 1}" for number in range(count)], nodes
            assert all(node["role"] in ("leader", "follower") for node in nodes), nodes
            return dict(zip(pods, nodes, strict=True))

        self.run(
            f"kubectl wait statefulset/snakepit --for=jsonpath={{.status.readyReplicas}}={count} --timeout=5m"
        )
        return eventually(read, 300)

    def ids(self, count: int = 3) -> dict[str, int]:
        return {pod: node["node"] for pod, node in self.nodes(count).items()}


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """Its folder is like a clone, and its namespace enforces the Pod Security level `restricted`."""
    if os.geteuid() != 0 or not Path("/sys/fs/cgroup/freezer").is_dir():
        pytest.skip("scripts/kubernetes needs root and cgroup v1")
    engine.need("micromamba")
    state, folder = tmp_path / "state", tmp_path / "clone"
    shutil.copytree(ROOT / "packaging", folder / "packaging")
    shutil.copy(ROOT / ".dockerignore", folder)
    with contextlib.ExitStack() as stack:
        try:
            subprocess.run([SCRIPT, "up", state], check=True)
            operator = Operator(state, folder, stack)
            operator.run(
                """kubectl create namespace team
                kubectl label namespace team pod-security.kubernetes.io/enforce=restricted
                kubectl config set-context --current --namespace=team"""
            )
            yield operator
            print(
                operator.run("kubectl get pods -A; kubectl logs -l app=snakepit --prefix --tail=30 || true")
            )
        finally:
            subprocess.run([SCRIPT, "down", state], check=False)
    shutil.rmtree(state / "var")


def load_image(operator: Operator, block: Block, wheels: list[Path]) -> None:
    *build, load = commands(block.text)
    with engine.start(operator.folder, wheels) as podman:
        podman.run('mkdir dist; mount --bind -o ro "$1" dist', wheels[0].parent)
        for command in build:
            podman.run(command.text)
    # This is what kind runs on each of its machines.
    operator.run(load.text.replace("kind load image-archive", "ctr images import") + "; rm snakepit.tar")


def start_client(operator: Operator, settings: Block) -> str:
    """Start a pod in another namespace. Returns the beginning of a command that runs there."""
    *_, stateful_set = yaml.safe_load_all((operator.folder / "packaging/kubernetes.yaml").read_text())
    container = yaml.safe_load(settings.text) | {
        "name": "billing",
        "image": stateful_set["spec"]["template"]["spec"]["containers"][0]["image"],
        "command": ["sleep", "infinity"],
        "volumeMounts": [{"name": "billing", "mountPath": "/run/secrets/billing"}],
    }
    spec = {"containers": [container], "volumes": [{"name": "billing", "secret": {"secretName": "billing"}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "billing"}, "spec": spec}
    operator.run(
        f"""kubectl get secret billing -o json | jq '.metadata = {{name: "billing"}}' |
            kubectl -n default create -f -
        echo {shlex.quote(json.dumps(pod))} | kubectl -n default create -f -
        kubectl -n default wait pod/billing --for=condition=Ready --timeout=2m"""
    )
    return "kubectl -n default exec -i billing --"


def work_through_the_forward(operator: Operator, secrets: Block) -> None:
    assert len(json.loads(operator.run("snakepit worker ls -o json"))) == 6
    assert operator.run("snakepit log verify").count(" ok\n") == 3
    console = "snakepit console --no-open --port 8000 & trap 'kill $!' EXIT"
    get = "curl -fsS --retry 9 --retry-connrefused 127.0.0.1:8000"
    assert "3 of 3 responding" in operator.run(f"{console}; {get}")
    operator.run("echo API_KEY=old > chat.env")
    operator.type(secrets)
    operator.run(
        f"""snakepit init chat
        printf 'size = 1\\nenv_file = "/run/secrets/snakepit/chat.env"\\n' >> chat/pyproject.toml
        echo {shlex.quote(SECRET_TOOL)} >> chat/chat_tools.py
        snakepit deploy chat"""
    )
    ask = f"snakepit call secret --endpoints 127.0.0.1:7001 {KEY}"
    ask_all = f"for n in 1 2 3; do kubectl exec snakepit-$n -- {ask}; done"
    assert operator.run(ask_all).count("old") == 3
    operator.run("echo API_KEY=new > chat.env")
    operator.type(secrets)
    assert operator.run(ask_all).count("new") == 3


def upgrade_pods(operator: Operator, upgrade: Block) -> None:
    """The new manifest has a memory limit, which the nodes detect."""
    before = operator.ids()
    operator.run(
        "sed -i 's/^\\( *\\)requests: {cpu.*/&\\n\\1limits: {memory: 2Gi}/' packaging/kubernetes.yaml"
    )
    for deleted, checking in ((3, 1), (2, 1), (1, 2)):
        for command in commands(upgrade.text):
            text = command.text.replace("exec snakepit-1", f"exec snakepit-{checking}")
            operator.run(text.replace("pod snakepit-3", f"pod snakepit-{deleted}"))
    assert operator.ids() == before
    assert 'memory.gib = "2"' in operator.run("kubectl exec snakepit-1 -- snakepit node --print-config")


def evict_pods(operator: Operator) -> None:
    """The disruption budget allows one eviction, and refuses the next."""

    def evict(pod: str) -> str:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        return f"echo '{eviction}' | kubectl create --raw /api/v1/namespaces/team/pods/{pod}/eviction -f -"

    operator.run("kubectl wait pdb/snakepit --for=jsonpath={.status.disruptionsAllowed}=1 --timeout=1m")
    assert "disruption budget" in operator.run(f"{evict('snakepit-3')}; ! {evict('snakepit-2')} 2>&1")
    operator.nodes()


@pytest.mark.timeout(2400)
@examples_of("docs/operations/remote.md", "Kubernetes")
@examples_of("docs/operations/operating.md", "A pod has lost its volume", name="runbook")
def test_life_on_kubernetes(
    operator: Operator, wheels: list[Path], examples: list[Block], runbook: list[Block]
) -> None:
    [image, create, pool, user, settings, outside, secrets, upgrade, grow, shrink, wait, restore] = examples
    [lose] = runbook
    load_image(operator, image, wheels)
    for block in (create, pool, user):
        operator.type(block)
    first = operator.ids()
    operator.run("kubectl exec snakepit-1 -- test ! -e /run/secrets/kubernetes.io")
    client = start_client(operator, settings)
    operator.run(f"{client} sh -c 'snakepit session create kept; snakepit var set n 7 -s kept'")
    name = operator.run(f"{client} snakepit cluster certificate 2>&1 > root.pem").split()[-1]
    answer = operator.run(f'{client} python -c {shlex.quote(HTTP_ADD)} {name} "$(cat root.pem)"')
    assert json.loads(answer)["result"] == 42

    operator.type(outside)
    work_through_the_forward(operator, secrets)

    load = operator.start(f"{client} python -c {shlex.quote(LOAD)}")
    upgrade_pods(operator, upgrade)
    evict_pods(operator)
    operator.type(lose)
    returned = operator.ids()
    assert returned == first | {"snakepit-2": 4}
    rejoin_log = operator.run("kubectl logs -l app=snakepit --tail=-1")
    operator.type(grow)
    operator.type(shrink, operator.ids(4)["snakepit-4"])
    assert operator.ids() == returned
    calls, _ = load.communicate(timeout=COMMAND_S)
    assert load.returncode == 0
    print(f"{int(calls)} calls")

    operator.forward("kubectl port-forward svc/snakepit 7001")
    operator.run("snakepit backup backup; snakepit var set n 8 -s kept")
    began = time.monotonic()
    operator.type(wait)
    operator.type(restore)
    # The idle pod ignores SIGTERM, and must not use up the nodes' grace period.
    assert time.monotonic() - began < 300
    operator.nodes()
    assert operator.run(f"{client} snakepit var get n -s kept") == "7\n"
    advice = ("cluster replace 2", "correct the addresses")
    assert not [line for line in rejoin_log.splitlines() if any(text in line for text in advice)]


@pytest.mark.timeout(2400)
@examples_of("docs/operations/erase.md", "On Kubernetes")
def test_removing_history(
    operator: Operator, wheels: list[Path], tmp_path: Path, examples: list[Block]
) -> None:
    [image, create, *_, wait, restore] = read("docs/operations/remote.md", "Kubernetes")
    load_image(operator, image, wheels)
    operator.type(create)
    # The pods' clocks can't be set, so their old history comes from a backup.
    clock = Clock(tmp_path)
    clock.advance(-100 * 86400)
    with local_cluster(environment=clock.environment) as cluster, cluster.connect() as client:
        for name in ("policy", "incident", "kept"):
            client.create_session(name)["x"] = f"value of {name}"
        for name in ("policy", "incident"):
            client.session(name).delete_session()
        snakepit("backup", str(operator.folder / "backup"), "--endpoints", cluster.endpoints[0])
    for block in (wait, restore):
        operator.type(block)
    operator.nodes()

    for option, left in [("--remove-session incident", ["policy", "kept"]), (POLICY, ["kept"])]:
        for block in examples:
            operator.type(dataclasses.replace(block, text=block.text.replace(POLICY, option)))
        assert not any(node["jobs_paused"] for node in operator.nodes().values())
        log = operator.run(f"kubectl exec snakepit-2 -- snakepit log replay -o json {KEY}")
        assert re.findall(r"value of (\w+)", log) == left
        operator.run(
            "for n in 1 2 3; do kubectl exec snakepit-$n -- sh -c 'rm -r /var/lib/snakepit/old*'; done"
        )
