"""The TypeScript examples of the manual, and programs that use them while their node freezes or dies."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.api import failover_tools
from tests.api.client import Api
from tests.jobs.nodes import pool_of
from tests.manual.examples import ROOT, examples_of, read
from tests.mcp.clients import packages
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

PAGE = "docs/guides/http.md"
PACKAGES = (
    "openapi-fetch@0.17.0",
    "eventsource-parser@4.1.5",
    "openapi-typescript@7.13.0",
    "typescript@5.9.3",
    "@types/node@26.6.13",
)


@needs_nodes
@examples_of(PAGE, "TypeScript")
def test_a_generated_client_survives_its_node(examples, tmp_path, monkeypatch):
    main, commands, stream = examples
    install, *steps = commands.text.splitlines()
    assert all(map(str.startswith, PACKAGES, install.split()[2:]))
    (tmp_path / "node_modules").symlink_to(packages.npm(*PACKAGES) / "node_modules")
    (tmp_path / "billing_tools.py").write_text(read(PAGE, language="python")[0].text)
    for name in ("failover.mts", "frozen.mts"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    environment = os.environ | {"PATH": f"{packages.node().parent}{os.pathsep}{os.environ['PATH']}"}

    def run(line):
        command = ["bash", "-ec", line]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    with local_cluster(3, adapter="billing_tools", workers=1, quick_elections=True) as cluster:

        def with_ports(text):
            return re.sub(r"http://127.0.0.1:730(\d)", lambda match: Api.of(cluster, int(match[1])).url, text)

        pool = ["--adapter", "tests.api.tools", "--size", "1", "--set", "journal=full"]
        pool += ["--python", sys.executable]
        snakepit("pool", "add", "full", *pool, "--endpoints", cluster.endpoints[0])
        with cluster.connect() as client:
            client.put_pool("slow", pool_of(failover_tools, 1) | {"concurrency": "thread", "slots": 8})
        wait_until(
            lambda: (
                {"halves", "hang"}
                <= {t["name"] for t in Api.of(cluster).all("tools") if len(t["nodes"]) == 3}
            )
        )
        (tmp_path / "main.mts").write_text(main.text + stream.text)
        (tmp_path / "cluster.mts").write_text(with_ports((ROOT / "python/examples/cluster.mts").read_text()))
        outputs = [
            run(with_ports(step).replace("main.mts", "main.mts failover.mts frozen.mts")) for step in steps
        ]
        assert outputs[-1].split() == ["40", "1", "2", "3"]
        run(f"node frozen.mjs {cluster.pids[0]} {tmp_path / 'restart'}")
        snakepit("cluster", "status", "--wait", "2m", "--endpoints", cluster.endpoints[0])
        run(f"node failover.mjs {cluster.pids[0]} {tmp_path / 'go'}")
