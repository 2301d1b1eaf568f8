"""Clients that follow the OpenAPI document of a node."""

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


@needs_nodes
def test_the_forms_of_swagger_ui_and_axios_arrive_as_they_were_filled_in():
    modules = packages.npm("swagger-client@3.39.0", "axios@1.23.0") / "node_modules"
    with local_cluster(adapter="tests.api.shop_tools", workers=1) as cluster:
        command = [packages.node(), Path(__file__).with_name("form_clients.cjs"), Api.of(cluster).url]
        results = json.loads(subprocess.check_output(command, env=os.environ | {"NODE_PATH": str(modules)}))
        form = Api.of(cluster)("GET openapi.json")["components"]["schemas"]["LabelForm"]
    # Swagger UI invents a value for any field that has neither an example nor a default.
    examples = {name: field["example"] for name, field in form["properties"].items() if "example" in field}
    lists, others = ["pages", "sizes", "homes"], ["note", "grid", "home", "day", "status", "table"]
    assert examples == {name: [] for name in lists} | dict.fromkeys(others, "")
    flat = {
        "image": "png",
        "tags": ["a,b", "c"],
        "note": None,
        "weights": [10, 9],
        "pages": ["1", "2"],
        "sizes": [1],
    }
    nested = {"grid": [[1], [2, 3]], "homes": [{"street": "Main"}], "table": {"price": {"0": 10, "1": 19.99}}}
    assert results == {"swagger": flat | nested, "axios": flat}
