"""Checks packaging/kubernetes.yaml without running it. The suite `kubernetes` runs it."""

from __future__ import annotations

import yaml

import snakepit
from tests.support.machines import ROOT


def test_manifest() -> None:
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
    assert container["resources"]["requests"].keys() == {"cpu", "memory"}
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
    }
    assert template["spec"]["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert template["spec"]["automountServiceAccountToken"] is False
