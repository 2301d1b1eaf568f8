"""Tests of what `scripts/package` builds. Wheels must work in an empty environment."""

from __future__ import annotations

import os
import subprocess
import tomllib
import venv
from pathlib import Path

import pytest

import snakepit
from tests.mcp.clients.packages import UV

ROOT = Path(__file__).parents[3]

TOOLS = """
from snakepit import Session, tool

@tool
def count(session: Session) -> int:
    session["calls"] = session.get("calls", 0) + 1
    return session["calls"]
"""
PROGRAM = """
import os, signal, time
import snakepit

if __name__ == "__main__":
    with snakepit.LocalCluster(nodes=3, adapter="tools", workers=1) as cluster:
        client = cluster.connect()
        session = client.create_session("mine")
        print(client.call("count", session).value, flush=True)
        os.kill(cluster.pids[0], signal.SIGKILL)
        options = snakepit.CallOptions(idempotent=True)
        print(session["calls"], client.call("count", session, options=options).value)
"""


@pytest.mark.parametrize("pattern", ["*.whl", "from-source/*.whl"])
def test_wheels_run_a_cluster(tmp_path: Path, wheels: list[Path], pattern: str) -> None:
    venv.create(tmp_path / "venv", with_pip=False)
    (tmp_path / "tools.py").write_text(TOOLS)
    (tmp_path / "program.py").write_text(PROGRAM)
    python = tmp_path / "venv" / "bin" / "python"
    # The first pages of the manual install the same wheels with pip, which takes much longer.
    install = ["pip", "install", "--quiet", "--python", python, "--constraints", "python/locks/dev.txt"]
    # With a shared cache, each run would leave a copy of the binary in it.
    subprocess.run([*UV, *install, "--no-cache", *wheels[0].parent.glob(pattern)], check=True)
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("SNAKEPIT_", "PYTHON"))
    }
    environment["PATH"] = str(python.parent)
    with subprocess.Popen(
        [python, "program.py"], cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "1\n"
        assert program.stdout.read() == "1 2\n"
    assert program.returncode == 0
    assert output(python.with_name("snakepit"), "--version").split()[1] == snakepit.__version__
    assert python.with_name("snakepit-worker").exists()


def test_both_projects_generate_code_with_the_same_tools() -> None:
    root, package = (
        tomllib.loads((folder / "pyproject.toml").read_text()) for folder in (ROOT, ROOT / "python")
    )
    assert root["build-system"] == package["build-system"]
    assert package["project"]["version"] == snakepit.__version__


def test_debian_package(wheels: list[Path]) -> None:
    (package,) = wheels[0].parent.glob("*.deb")
    # The check of the binary's spelling is slow, and its findings are never errors.
    output("lintian", "--fail-on", "error", "--allow-root", "--dont-check-part=binaries/spelling", package)
    files = output("dpkg-deb", "--contents", package)
    for name in ("usr/bin/snakepit", "system/snakepit.service", "snakepit/settings.md", "man1/snakepit.1.gz"):
        assert f"/{name}\n" in files
    postinst, prerm, postrm = (
        output("dpkg-deb", "--info", package, name) for name in ("postinst", "prerm", "postrm")
    )
    # The operator decides when a node starts, also after an upgrade.
    assert "deb-systemd-invoke" not in postinst
    assert "daemon-reload" in postinst
    assert "deb-systemd-invoke stop" in prerm
    assert '"$1" = remove' in prerm
    assert "deb-systemd-helper purge" in postrm


def output(*command: str | Path) -> str:
    completed = subprocess.run(command, capture_output=True, text=True, check=False)
    assert completed.returncode == 0, completed.stdout + completed.stderr
    return completed.stdout
