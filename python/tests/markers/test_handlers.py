"""In a deployed workflow, a handler gives the same result as in a plain call, or its job warns."""

import os
import sysconfig
from pathlib import Path

from tests.deploy.projects import Deployer
from tests.deploy.test_deploy import running
from tests.jobs.nodes import wait_for_state
from tests.mcp.clients import packages
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

PROJECT = """
project = {{ name = "app", version = "1", dependencies = ["stock"] }}
[tool.uv]
workspace.members = ["packages/*"]
sources.stock.workspace = true
[tool.snakepit]
adapter = "handler_tools"
size = 1
env = {{ PYTHONPATH = "{path}", AWS_EC2_METADATA_DISABLED = "true", AWS_CONFIG_FILE = "/dev/null" }}
"""
# uv has this backend built in, so it downloads nothing.
MEMBER = """
project = { name = "stock", version = "1" }
build-system = { requires = ["uv_build"], build-backend = "uv_build" }
"""
STOCK = """
assert "site-packages" in __file__

class OutOfStock(Exception):
    def __init__(self, missing, warehouse):
        super().__init__("some items are out of stock")
        self.missing, self.warehouse = missing, warehouse

def reserve():
    raise OutOfStock({"tea": 2}, "north")
"""
LOSSES = {
    "JSON document": "passes JSONDecodeError.doc to its result",
    "boto3 class": "hint: catch botocore.exceptions.ClientError",
    "pymongo id": "passes DuplicateKeyError.details to its result",
}


@needs_nodes
def test_each_handler_gives_the_same_result_or_warns(tmp_path):
    deployer = Deployer(tmp_path)
    path = f"{packages.pip('libraries')}{os.pathsep}{sysconfig.get_path('purelib')}"
    with running(deployer, 1) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        deployer.deploy(
            {
                "pyproject.toml": PROJECT.format(path=path),
                "handler_tools.py": Path(__file__).with_name("handler_tools.py").read_bytes(),
                "packages/stock/pyproject.toml": MEMBER,
                "packages/stock/src/stock/__init__.py": STOCK,
            }
        )
        direct = client.call("directly").value
        assert direct["workspace member"] == [{"tea": 2}, "north"]
        assert "unhandled" not in direct.values()
        for name, expected in direct.items():
            session = client.create_session(name)
            job = session.submit("twice", name=name)
            wait_for_state(job, "waiting")
            session["go"] = True
            first, replayed = job.result(timeout_s=WAIT_S)
            assert first == replayed, name
            if name in LOSSES:
                assert LOSSES[name] in job.status().reason
            else:
                assert first == expected, name
                assert "passes" not in job.status().reason, name
