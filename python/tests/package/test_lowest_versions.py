"""Runs other tests again, with the oldest version of each dependency that the package allows."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
import venv
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from snakepit.integrations._extras import REQUIREMENTS
from tests.mcp.clients import packages
from tests.support.real_nodes import needs_nodes

PACKAGE = Path(__file__).parents[2]
CLIENT_AND_WORKER = [
    "bridge/test_values.py",
    "client/test_client.py",
    "client/test_watch.py::test_initial_values_and_then_every_change",
    "client/test_watch.py::test_watch_continues_on_another_node",
    "transport/test_http2_frames.py",
    "transport/test_tls.py::test_all_requests_have_the_token",
    "transport/test_tls.py::test_client_refuses_a_node_with_another_key",
    "transport/test_tls.py::test_own_authority",
    "values/test_values.py",
    "worker/test_calls.py::test_exceptions_become_error_results",
    "worker/test_calls.py::test_hello_describes_the_worker",
    "worker/test_calls.py::test_values_round_trip",
    "worker/test_streams.py::test_chunks_wait_for_credits",
]
WHOLE_FILES = ["client/test_watch.py", "worker/test_calls.py", "worker/test_streams.py"]
INTEGRATIONS = [
    "frameworks/test_adk.py::test_create_read_and_delete",
    "frameworks/test_adk.py::test_refused_events_change_nothing",
    "frameworks/test_adk.py::test_state_of_users_and_apps",
    "frameworks/test_agent_replay.py",
    "frameworks/test_agents.py::test_cancelled_write_is_finished",
    "frameworks/test_agents.py::test_limits_pop_and_clear",
    "frameworks/test_interrupts.py",
    "frameworks/test_langgraph.py::test_subgraphs_share_messages",
    "frameworks/test_langgraph.py::test_writes_may_arrive_before_their_checkpoint",
    "frameworks/test_memories.py::test_times_and_order",
    "frameworks/test_pydantic_ai.py",
    "frameworks/test_store.py::test_values_of_all_kinds",
]


def test_the_lock_pins_every_floor() -> None:
    pins = dict(re.findall(r"^(\S+)==(\S+)", (packages.LOCKS / "lowest.txt").read_text(), re.MULTILINE))
    required = [line for line in metadata.requires("snakepit-cluster") or () if ";" not in line]
    for requirement in map(Requirement, sum(REQUIREMENTS.values(), tuple(required))):
        [floor] = [each.version for each in requirement.specifier if each.operator == ">="]
        assert Version(pins[requirement.name]) == Version(floor), requirement


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An interpreter that prefers the old packages. Unlike PYTHONPATH, this also reaches every worker."""
    if sys.version_info >= (3, 13):
        pytest.skip("the oldest grpcio has no wheels for this Python")
    folder = tmp_path_factory.mktemp("lowest")
    venv.create(folder, symlinks=True)
    paths = f"{packages.pip('lowest')}\nimport site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
    Path(sysconfig.get_path("purelib", "venv", {"base": str(folder)}), "lowest.pth").write_text(paths)
    program = "import grpc, google.protobuf as protobuf; print(grpc.__file__, protobuf.__file__)"
    loaded = subprocess.check_output([folder / "bin/python", "-c", program], text=True)
    assert loaded.count(str(packages.pip("lowest"))) == 2, loaded
    return folder / "bin/python"


@needs_nodes
@pytest.mark.parametrize(
    "tests", [CLIENT_AND_WORKER, INTEGRATIONS, WHOLE_FILES], ids=["core", "integrations", "more"]
)
def test_with_the_lowest_versions(python: Path, tests: list[str], tmp_path: Path) -> None:
    # Old libraries warn about each other. Each worker would compile them again without bytecode.
    options = ["-Wignore", "-pno:cacheprovider", f"--basetemp={tmp_path}"]
    environment = os.environ | {"SNAKEPIT_PYTHON": str(python), "PYTHONDONTWRITEBYTECODE": ""}
    command = [python, "-m", "pytest", *options, *(f"tests/{test}" for test in tests)]
    subprocess.run(command, cwd=PACKAGE, env=environment, check=True)
