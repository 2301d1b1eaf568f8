"""How a fleet's worker reads its project."""

from __future__ import annotations

import shlex
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit import errors
from snakepit._fleet import settings
from snakepit._local._project import Project, read_project

TEXT = st.text("a.=\"'\\ \n#é🐍", max_size=5)
VALUES = st.recursive(
    TEXT | st.integers(0, 10**9) | st.booleans(), lambda it: st.dictionaries(TEXT, it), max_leaves=5
)


def project(folder: Path, lines: str = "") -> Project:
    manifest = f'[project]\nname = "shop"\n[tool.snakepit]\nadapter = "app"\n{lines}'
    (folder / "pyproject.toml").write_text(manifest)
    return read_project(folder)


@pytest.mark.parametrize(
    "line",
    [
        "slots = 0",
        'slots = "4"',
        'slots = 2\nconcurrency = "process"',
        'concurrency = "fork"',
        'instance = "once"',
        'typed_results = "no"',
    ],
)
def test_a_wrong_setting_is_named(tmp_path: Path, line: str) -> None:
    with pytest.raises(errors.Invalid, match=rf"^{line.partition(' ')[0]} in \[tool.snakepit\] is"):
        settings.tool_settings(project(tmp_path, line))


def test_the_project_sets_all_variables_except_its_cluster(tmp_path: Path) -> None:
    (tmp_path / "src/app").mkdir(parents=True)
    own = 'env = {A = "own", PYTHONPATH = "lib", SNAKEPIT_ENDPOINTS = "other"}'
    given = {"A": "given", "PYTHONPATH": "/image", "SNAKEPIT_ENDPOINTS": "cluster"}
    wanted = settings.environment(project(tmp_path, own), given)
    # Open journals depend on this seed.
    assert wanted.pop("PYTHONHASHSEED") == "2892647586"
    assert wanted.pop("GRPC_ENABLE_FORK_SUPPORT") == "0"
    assert wanted == given | {"A": "own", "PYTHONPATH": f"{tmp_path}/src:lib:/image"}
    assert settings.environment(project(tmp_path), {"PYTHONHASHSEED": "0"})["PYTHONHASHSEED"] == "0"


def test_the_pool_gets_what_concerns_the_nodes(tmp_path: Path) -> None:
    shop = project(tmp_path, "size = 2\nslots = 4\nqueue_max = 5\nprotect_jobs = true\nenv.A_KEY = 'x'")
    defaults = {"schedules": {}, "cancel_grace_ms": 30_000, "drain_timeout_ms": 300_000}
    assert settings.pool_settings(shop) == defaults | {"queue_max": 5}
    [warning] = settings.ignored_settings(shop)
    assert warning.startswith("protect_jobs does not apply")


@given(VALUES)
def test_the_printed_command_has_the_value_of_the_file(value: object) -> None:
    warning = settings.describe_difference(Project(Path(), "shop", {"labels": value}), ["labels"])
    *command, assignment = shlex.split(warning.partition("run: ")[2])
    assert command == ["snakepit", "pool", "set", "shop"]
    assert tomllib.loads(assignment) == {"labels": value}
