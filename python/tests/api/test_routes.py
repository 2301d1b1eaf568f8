"""What holds for each route of the description: its rights, its recorded names, and its schemas."""

import os
import subprocess
import sys
from pathlib import Path

from tests.api.client import Api
from tests.mcp.clients import packages
from tests.package import interface
from tests.support.real_nodes import local_cluster, needs_nodes

RIGHTS = Path(__file__).parents[3] / "cluster-tests/tests/access/http_rights.txt"
BODIES = {
    "answer_job": {"question": 1, "value": True},
    "change_session": {"ttl_s": 600},
    "set_variable": {"value": 1},
    "register_variable": {"type": "any", "value": 1},
    "append_items": {"items": [1]},
    "roll_back": {"version": 1},
}
# A call with a tiny time limit rightly gets 504, which would count as a fault of the server.
HOOKS = """
import schemathesis

@schemathesis.hook
def before_call(context, case, kwargs):
    if isinstance(case.query, dict) and str(case.query.get("timeout_ms")).isdigit():
        case.query["timeout_ms"] = f"{case.query['timeout_ms']}00000"

# In OpenAPI 3.1, the schema of a stream describes its whole body. Schemathesis applies it to each event.
@schemathesis.hook
def before_load_schema(context, raw_schema):
    for methods in raw_schema["paths"].values():
        for operation in methods.values():
            content = operation["responses"].get("200", {}).get("content", {})
            content.get("text/event-stream", {})["schema"] = {"type": "object"}
"""


def operations(description):
    return {
        f"{method.upper()} {path}": operation
        for path, methods in description["paths"].items()
        for method, operation in methods.items()
        if "tags" not in operation
    }


def status_of(api, line, operation, session):
    values = {"session": session, "name": "x", "subject": "x", "tool": "echo", "id": f"x@{session}"}
    names = [p["name"] for p in operation["parameters"] if p.get("required") or p["name"] == "session"]
    body = BODIES.get(operation["operationId"])
    with api.open(line.replace("/v1/", ""), body, **{name: values[name] for name in names}) as response:
        return response.status


def test_the_rights_of_each_route(api, nodes):
    users = {
        role: api.as_user(nodes, f"a-{role}", "--role", role)
        for role in ("client", "auditor", "worker", "admin")
    }
    limited = api.as_user(nodes, "limited", "--sessions", "own")
    cases = [(role, user, "own") for role, user in users.items()]
    cases += [("limited(own)", limited, "own"), ("limited(other)", limited, "other")]
    token = limited.headers["authorization"]
    stranger = api.having(authorization=token[:-8] + token[-8:].swapcase()[::-1])
    lines = []
    for line, operation in sorted(operations(api("GET openapi.json")).items()):
        assert status_of(stranger, line, operation, "own") == 401, line
        assert status_of(api.having(origin="null"), line, operation, "own") == 403, line
        allowed = [name for name, user, session in cases if status_of(user, line, operation, session) != 403]
        lines.append(f"{line}: {' '.join(allowed)}")
    assert lines == [line for line in RIGHTS.read_text().splitlines() if not line.startswith("#")]


def fields(schema, path, schemas, *, is_response):
    """One line for each field in a schema, with its type.

    An enum in a response is one line too, which disappears if it grows: generated clients reject new values.
    """
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        # It was recorded under a name with which Java clients did not compile.
        recorded = "Exception" if name == "ToolException" else name
        yield f"{path}: {recorded}"
        schema, path = schemas[name], recorded
    kinds = schema.get("type", [])
    yield from (
        f"{path}: {kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds) if kind != "null"
    )
    values = [
        value for it in [schema, *schema.get("oneOf", [])] for value in it.get("enum", [it.get("const")])
    ]
    if is_response and (values := sorted(str(value) for value in values if value is not None)):
        yield f"{path} is one of {', '.join(values)}"
    parts = [(f"{path}.{name}", part) for name, part in schema.get("properties", {}).items()]
    parts += [(f"{path}[]", schema.get(key)) for key in ("items", "additionalProperties")]
    for inner, part in parts + [(path, part) for part in schema.get("anyOf", [])]:
        if isinstance(part, dict):
            yield from fields(part, inner, schemas, is_response=is_response)


def test_integers_have_standard_formats(api):
    description = api("GET openapi.json")
    assert description["components"]["schemas"]["NewJob"]["properties"]["delay_ms"]["format"] == "int64"
    assert "'format': 'uint" not in str(description)


def test_recorded_names_stay(api):
    description = api("GET openapi.json")
    schemas = description["components"]["schemas"]
    # Any route can respond with a problem.
    today = {
        line for line in fields(schemas["Problem"], "Problem", schemas, is_response=True) if " is " in line
    }
    for line, operation in operations(description).items():
        required = [p["name"] for p in operation["parameters"] if p.get("required")]
        today.add(f"{line} is {operation['operationId']}({', '.join(required)})")
        parts = {f"{p['in']} {p['name']}": p["schema"] for p in operation["parameters"]}
        for name, message in {"body": operation.get("requestBody", {}), **operation["responses"]}.items():
            for content in message.get("content", {}).values():
                parts[name] = content.get("x-message", content["schema"])
        for name, schema in parts.items():
            today.update(
                fields(schema, f"{line} {name}", schemas, is_response=name in operation["responses"])
            )
    interface.check("http", today)


@needs_nodes
def test_schemathesis_finds_nothing(tmp_path):
    seed = os.environ.get("SNAKEPIT_SEED", "1")
    print(f"SNAKEPIT_SEED={seed}")
    # With objects that exist, requests get beyond their lookup.
    known = {"session": "s", "name": "x", "tool": "echo", "id": "j@s"}
    lines = [f'"query.{name}" = "{value}"' for name, value in known.items()]
    (tmp_path / "schemathesis.toml").write_text("\n".join(["[parameters]", *lines]))
    checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
    with local_cluster(adapter="tests.api.tools", workers=1) as cluster:
        api = Api.of(cluster)
        api("PUT session", session="s")
        api("POST items", {"items": [1]}, session="s", name="x")
        api("POST submit/fail", session="s", name="j")
        command = [sys.executable, "-c", "from schemathesis.cli import schemathesis; schemathesis()", "run"]
        command += [f"{api.url}/v1/openapi.json", f"--seed={seed}", f"--checks={checks}", "--phases=fuzzing"]
        command += [
            f"--max-examples={os.environ.get('SNAKEPIT_ROUNDS', '10')}",
            "--suppress-health-check=all",
        ]
        # These have no end, or would take the session away from the others.
        command += ["--exclude-operation-id-regex=watch|follow|halves|_die|(delete|change)_session"]
        (tmp_path / "hooks.py").write_text(HOOKS)
        paths = os.pathsep.join([str(packages.pip("schemathesis")), str(tmp_path)])
        environment = os.environ | {"PYTHONPATH": paths, "SCHEMATHESIS_HOOKS": "hooks"}
        subprocess.run(command, cwd=tmp_path, env=environment, check=True)
