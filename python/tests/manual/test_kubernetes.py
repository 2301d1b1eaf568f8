"""Runs packaging/kubernetes.yaml with the commands of docs/operations/remote.md."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

import snakepit
from tests.manual.examples import Block, examples_of
from tests.manual.manual import commands
from tests.manual.pods import Platform, environment
from tests.support.machines import ROOT, Network
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import eventually, wait_until

KEY = "--node-key /run/secrets/snakepit/node.key"
ADD = "import snakepit; print(snakepit.connect().call('add', a=2, b=40).value)"
HTTP_ADD = r"""
name=$(snakepit cluster certificate 2>&1 > root.pem | grep -o '[0-9a-f]*\.snakepit$')
token=$(grep -o 'sp_[^@]*' "$SNAKEPIT_ENDPOINTS")
curl -fsS --noproxy '*' --cacert root.pem --connect-to ::snakepit-1.snakepit.team.svc: \
    "https://$name:7301/v1/call/add" -H "Authorization: Bearer $token" -d '{"a": 2, "b": 40}' | jq .result
"""
HEALTH = (
    "import grpc; channel = grpc.insecure_channel('snakepit-1.snakepit.team.svc:7001');"
    "print(channel.unary_unary('/grpc.health.v1.Health/Check')(b''))"
)


@pytest.fixture
def platform(tmp_path: Path) -> Iterator[Platform]:
    network = Network(tmp_path)
    yield Platform(network)
    network.close()


def voters(platform: Platform) -> dict[str, int]:
    """Wait until the pods are ready, and are the only members. Returns the id of each."""

    def read() -> dict[str, int]:
        assert all(platform.probe(pod, "readinessProbe") for pod in platform.pods)
        output = platform.pods["snakepit-1"].run(f"snakepit -o json cluster status {KEY} 2> /dev/null")
        nodes = json.loads(output)
        pods = [node["client"].partition(".")[0] for node in nodes]
        assert sorted(pods) == sorted(platform.pods), output
        assert all(node["role"] in ("leader", "follower") for node in nodes), output
        return {pod: node["node"] for pod, node in zip(pods, nodes, strict=True)}

    return eventually(read)


def run(platform: Platform, block: Block, node_id: int = 0) -> None:
    for command in commands(block.text):
        if "cluster init" in command.text:
            for probe in ("startupProbe", "livenessProbe"):
                wait_until(lambda probe=probe: all(platform.probe(pod, probe) for pod in platform.pods))
            assert not any(platform.probe(pod, "readinessProbe") for pod in platform.pods)
        platform.type(command.text.replace(" ID ", f" {node_id} "))


@needs_nodes
@examples_of("docs/operations/remote.md", "Kubernetes")
@examples_of("docs/operations/operating.md", "A pod has lost its volume", name="runbook")
def test_life_of_a_cluster(platform: Platform, examples: list[Block], runbook: list[Block]) -> None:
    [image, create, pool, user, settings, upgrade, grow, shrink, wait, restore] = examples
    [lose] = runbook
    for block in (image, create, pool, user):
        run(platform, block)
    first = voters(platform)
    service = platform.network.add("billing", "10.0.0.12")
    [variable] = yaml.safe_load(settings.text)["env"]
    platform.mount(service, "billing", str(Path(variable["value"]).parent))
    variables = environment([variable], {})
    assert service.run(f"python -c {shlex.quote(ADD)}", environment=variables) == "42\n"
    # SERVING
    assert r"b'\x08\x01'" in service.run(f"python -c {shlex.quote(HEALTH)}")
    assert service.run(HTTP_ADD, environment=variables) == "42\n"
    service.run("snakepit session create kept; snakepit var set n 7 -s kept", environment=variables)

    def has_data(pod: str) -> bool:
        own = f"--endpoints {platform.pods[pod].machine.name}:7001 --consistency stale"
        return platform.pods[pod].run(f"snakepit var get n -s kept {own} {KEY} 2>&1 || true") == "7\n"

    run(platform, upgrade)
    assert has_data("snakepit-3")
    assert voters(platform) == first

    run(platform, lose)
    returned = voters(platform)
    assert returned["snakepit-2"] not in first.values()
    assert returned | {"snakepit-2": first["snakepit-2"]} == first
    wait_until(lambda: has_data("snakepit-2"))

    # The second round shows that nothing of a removed pod stays behind.
    for _ in range(2):
        run(platform, grow)
        added = voters(platform)["snakepit-4"]
        wait_until(lambda: has_data("snakepit-4"))
        run(platform, shrink, added)
        assert voters(platform) == returned

    address = platform.pods["snakepit-1"].machine.name
    platform.administrator.run(f"snakepit backup backup --node-key node.key --endpoints {address}:7001")
    service.run("snakepit var set n 8 -s kept", environment=variables)
    run(platform, wait)
    run(platform, restore)
    assert len(voters(platform)) == 3
    wait_until(lambda: all(map(has_data, platform.pods)))
    assert service.run("snakepit var get n -s kept 2> /dev/null", environment=variables) == "7\n"


def test_what_only_a_real_platform_uses() -> None:
    resources = yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text())
    specs = {resource["kind"]: resource["spec"] for resource in resources}
    template = specs["StatefulSet"]["template"]
    own_pods = {"matchLabels": template["metadata"]["labels"]}
    assert specs["PodDisruptionBudget"] == {"maxUnavailable": 1, "selector": own_pods}
    assert specs["StatefulSet"]["updateStrategy"] == {"type": "OnDelete"}
    assert {"name": "web", "port": 7301} in specs["Service"]["ports"]
    [[rule]] = template["spec"]["affinity"]["podAntiAffinity"].values()
    assert rule["podAffinityTerm"] == {"topologyKey": "kubernetes.io/hostname", "labelSelector": own_pods}
    [container] = template["spec"]["containers"]
    assert container["image"].endswith(f":{snakepit.__version__}")
