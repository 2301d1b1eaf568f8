"""Tests of an installation that has only the client: its hints must name a way that works."""

from __future__ import annotations

import json
import os
import shlex
import socket
import subprocess
import sys
import sysconfig
import tomllib
import venv
from pathlib import Path

import pytest

import snakepit
from snakepit import LocalCluster, _installation, errors
from snakepit._local._launch import binary
from snakepit._transport import _absence
from snakepit.integrations._extras import REQUIREMENTS

ROOT = Path(__file__).parents[3]
COMMIT = "0123abcd" * 5


@pytest.fixture
def client_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine without the program. Returns the file in which an installer records the package's origin."""
    monkeypatch.delenv("SNAKEPIT_BIN", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setenv("SNAKEPIT_CLUSTER_DIR", str(tmp_path))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "bin/python"))
    monkeypatch.setattr(sysconfig, "get_path", lambda _name: str(tmp_path / "scripts"))
    record = tmp_path / "snakepit_cluster-1.0.dist-info"
    record.mkdir()
    (record / "METADATA").write_text("Name: snakepit-cluster\nVersion: 1.0\n")
    monkeypatch.syspath_prepend(tmp_path)
    return record / "direct_url.json"


def put_program(folder: Path) -> str:
    folder.mkdir(exist_ok=True)
    program = folder / "snakepit"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    return str(program)


def hint_of_local_cluster() -> str:
    with pytest.raises(errors.Invalid, match="executable not found: snakepit") as caught:
        LocalCluster().start()
    return caught.value.hint


@pytest.mark.parametrize(
    ("recorded", "shown"),
    [
        ("https://example.com/team/snakepit.git", "https://example.com/team/snakepit.git"),
        ("https://ann:secret@example.com:8443/snakepit", "https://example.com:8443/snakepit"),
        ("https://secret@example.com/snakepit?token=secret#secret", "https://example.com/snakepit"),
        ("ssh://git:secret@example.com/snakepit.git", "ssh://git@example.com/snakepit.git"),
        ("file:///srv/snakepit", "file:///srv/snakepit"),
    ],
)
def test_hint_names_the_repository(client_only: Path, recorded: str, shown: str) -> None:
    origin = {"url": recorded, "subdirectory": "python", "vcs_info": {"vcs": "git", "commit_id": COMMIT}}
    client_only.write_text(json.dumps(origin))
    hint = hint_of_local_cluster()
    assert f"`pip uninstall snakepit-cluster` and then `pip install git+{shown}@{COMMIT}`" in hint
    assert all(part in hint for part in ("needs Rust", "wheels of a release", "SNAKEPIT_BIN"))
    assert "secret" not in hint


def test_hint_names_the_clone(client_only: Path, tmp_path: Path) -> None:
    clone = tmp_path / "my clone"
    clone.mkdir()
    client_only.write_text(json.dumps({"url": (clone / "python").as_uri(), "dir_info": {}}))
    assert "`pip install git+URL`" in hint_of_local_cluster()
    (clone / "Cargo.toml").touch()
    assert f"`pip install '{clone}'`" in hint_of_local_cluster()


@pytest.mark.parametrize(
    "record",
    [None, "{", "[]", '{"url": "x", "vcs_info": {}}', '{"url": "file:///a.whl", "archive_info": {}}'],
)
def test_hint_without_a_known_origin(client_only: Path, record: str | None) -> None:
    if record is not None:
        client_only.write_text(record)
    assert "`pip install git+URL` with the URL of Snakepit's repository" in hint_of_local_cluster()


@pytest.mark.usefixtures("client_only")
def test_hint_if_no_cluster_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_absence, "ABSENT_AFTER_S", 0.0)
    monkeypatch.setattr(_absence, "is_interactive", lambda: True)

    def hint() -> str:
        with socket.socket() as reserved:
            # The port is bound, but nobody listens.
            reserved.bind(("127.0.0.1", 0))
            with (
                snakepit.connect(f"127.0.0.1:{reserved.getsockname()[1]}") as client,
                pytest.raises(errors.Unavailable, match="no cluster runs here") as caught,
            ):
                client.create_session("s")
        return caught.value.hint

    assert "SNAKEPIT_ENDPOINTS" in hint()
    assert _installation.how_to_get_the_program() in hint()
    put_program(tmp_path / "path")
    assert hint() == "start one with `snakepit cluster up`"
    # The shell would not find the program of an environment that is not activated.
    program = put_program(tmp_path / "bin")
    assert hint() == f"start one with `{program} cluster up`"


@pytest.mark.usefixtures("client_only")
def test_order_of_the_places(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in ("path", "bin", "scripts"):
        program = put_program(tmp_path / folder)
        assert binary("") == program
    monkeypatch.setenv("SNAKEPIT_BIN", "/nothing")
    with pytest.raises(errors.Invalid, match="/nothing") as caught:
        binary("")
    assert "SNAKEPIT_BIN" in caught.value.hint
    assert binary(program) == program


def test_program_of_an_environment_that_is_not_activated(tmp_path: Path) -> None:
    venv.create(tmp_path / "env", symlinks=True)
    program = put_program(tmp_path / "env/bin")
    code = "from snakepit._local._launch import binary; print(binary(''))"
    imports = [str(Path(snakepit.__file__).parents[1]), sysconfig.get_path("platlib")]
    environment = {"PATH": os.defpath, "PYTHONPATH": os.pathsep.join(imports)}
    command = [str(tmp_path / "env/bin/python"), "-B", "-c", code]
    assert subprocess.check_output(command, env=environment, text=True) == f"{program}\n"


@pytest.mark.parametrize("extra", REQUIREMENTS)
def test_hints_and_the_manual_name_the_packages_of_extras(extra: str) -> None:
    project = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]
    assert list(REQUIREMENTS[extra]) == project["optional-dependencies"][extra]
    guides = "".join((ROOT / f"docs/guides/{name}.md").read_text() for name in ("agents", "frameworks"))
    assert f"`pip install {shlex.join(REQUIREMENTS[extra])}`" in guides
