"""A Python client that is generated from the OpenAPI document of a node."""

import json
import os
import subprocess
import sys
from pathlib import Path

from tests.api.client import Api
from tests.mcp.clients import packages
from tests.support.real_nodes import local_cluster, needs_nodes


@needs_nodes
def test_a_generated_python_client_has_the_models_of_the_tools(tmp_path):
    paths = os.pathsep.join([str(packages.pip("openapi-python-client")), str(tmp_path)])

    def run(*arguments):
        environment = os.environ | {"PYTHONPATH": paths}
        subprocess.run([sys.executable, *arguments], cwd=tmp_path, env=environment, check=True)

    with local_cluster(adapter="tests.api.shop_tools", workers=1) as cluster:
        api = Api.of(cluster)
        (tmp_path / "api.json").write_text(json.dumps(api("GET openapi.json")))
        # The hooks only format the code.
        (tmp_path / "config.json").write_text(json.dumps({"post_hooks": []}))
        options = ["--path=api.json", "--config=config.json", "--meta=none", "--output-path=shop"]
        run("-m", "openapi_python_client", "generate", *options, "--fail-on-warning")
        run("-P", str(Path(__file__).with_name("generated_client.py")), api.url)
