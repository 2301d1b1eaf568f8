"""Scales, updates and rolls back the Deployment of the guide to capacity, under load."""

from __future__ import annotations

import json
import math
import re
import shlex
import shutil
from pathlib import Path

import pytest

from tests.fleet.site import NEW_TOOLS, TOOLS
from tests.kubernetes.test_manual import COMMAND_S, Operator, load_image, operator  # noqa: F401
from tests.manual.examples import Block, examples_of, read
from tests.manual.manual import commands
from tests.support import podman as engine
from tests.support.waiting import wait_until

SLOTS = 4
MANIFEST = f"""
[project]
name = "shop"
[tool.snakepit]
adapter = "tools"
slots = {SLOTS}
env.LEDGER = "/tmp/ledger"
"""
# Submits until its input ends. No job may be repeated, so each must succeed in its only attempt.
LOAD = """
import json, sys, threading, snakepit
ended = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
client, jobs, orders = snakepit.connect(timeout_s=120), [], []
while not ended.wait(0.5):
    jobs.append(client.submit("work", name="a", seconds=2))
    session = client.create_session(f"order-{len(orders)}")
    orders.append(session.submit("order", name="a"))
    session["go"] = True
for job in jobs + orders:
    job.result(300)
print(json.dumps([job.status().attempt for job in jobs]))
"""


def build_images(operator: Operator, containerfile: Block, wheels: list[Path]) -> None:  # noqa: F811
    (folder := operator.folder / "build/shop").mkdir(parents=True)
    shutil.copy(next(it for it in wheels if it.name.startswith("snakepit_cluster")), folder)
    (folder / "Containerfile").write_text(containerfile.text)
    (folder / "pyproject.toml").write_text(MANIFEST)
    with engine.start(folder.parent, wheels) as podman:
        for tag, source in enumerate((TOOLS, NEW_TOOLS), 1):
            (folder / "tools.py").write_text(source)
            podman.run(f"podman build -t localhost/shop:{tag} shop")
        podman.run("podman save --multi-image-archive -o shop.tar localhost/shop:1 localhost/shop:2")
    operator.run("ctr images import build/shop.tar; rm build/shop.tar")


def backlog(operator: Operator, query: str, token: str) -> float:  # noqa: F811
    """What the guide's query gives. Each node reports the whole cluster, so one is enough."""
    [series] = re.findall(r"max\((.*)\)", query)
    address = operator.run("kubectl get pod snakepit-1 -o jsonpath={.status.podIP}")
    server = operator.run("snakepit cluster certificate 2>&1 > root.pem").split()[-1]
    metrics = operator.run(
        f"curl -fsS --noproxy '*' --cacert root.pem --resolve {server}:7201:{address}"
        f" -H 'Authorization: Bearer {token}' https://{server}:7201/metrics"
    )
    [value] = re.findall(rf"(?m)^{re.escape(series)} (\S+)", metrics)
    return float(value)


@pytest.mark.timeout(1800)
@examples_of("docs/guides/capacity.md", "Run a fleet")
def test_a_deployment_loses_no_job(operator: Operator, wheels: list[Path], examples: list[Block]) -> None:  # noqa: F811
    create_pool, containerfile, deployment, start, query = examples
    image, create, _, _, _, outside, *_ = read("docs/operations/remote.md", "Kubernetes")
    load_image(operator, image, wheels)
    build_images(operator, containerfile, wheels)
    operator.type(create)
    operator.nodes()
    operator.type(outside)
    (operator.folder / "shop.yaml").write_text(deployment.text)
    for block in (create_pool, start):
        for command in commands(block.text):
            operator.run(command.text)

    def codes() -> list[str]:
        return [it["code"] for it in json.loads(operator.run("snakepit worker ls --pool shop -o json"))]

    def change(command: str, replicas: int) -> set[str]:
        operator.run(f"kubectl {command}; kubectl rollout status deployment/shop --timeout=5m")
        wait_until(lambda: len(codes()) == replicas, 300)
        return set(codes())

    [token] = re.findall("//(.*?)@", operator.run("snakepit user add prometheus --role auditor"))
    old = set(codes())
    use_account = "import getpass, pathlib; getpass.getuser(); (pathlib.Path.home() / '.cache').mkdir()"
    operator.run(f"kubectl exec deployment/shop -- python -c {shlex.quote(use_account)}")
    change("scale deployment/shop --replicas=0", 0)
    load = operator.start(f"python -c {shlex.quote(LOAD)}")
    wait_until(lambda: backlog(operator, query.text, token) > 2 * SLOTS, 120)
    replicas = min(3, math.ceil(backlog(operator, query.text, token) / SLOTS))
    assert change(f"scale deployment/shop --replicas={replicas}", 3) == old
    [new] = change("set image deployment/shop shop=localhost/shop:2", 3)
    assert new not in old
    assert operator.run("snakepit job submit mail to=ann lang=de --wait") == '"ann"\n'
    assert change("rollout undo deployment/shop", 3) == old
    # Workflows that the new code has begun can't continue on the old one.
    change("set image deployment/shop shop=localhost/shop:2", 3)
    change("scale deployment/shop --replicas=1", 1)
    attempts, _ = load.communicate(timeout=COMMAND_S)
    assert load.returncode == 0
    assert set(json.loads(attempts)) == {1}
    print(f"{len(json.loads(attempts))} jobs")
    assert "Running" in operator.run("kubectl get pods -l app=shop")
