"""Runs the shell and Python blocks of each page unchanged, in order, with the wheels of `scripts/package`.

test_examples.py makes sure that other tests take the other blocks.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.manual.documents import Page, runnable
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
# Prerequisites of the pages, in addition to the cluster in README.md.
MY_TOOLS = """
from snakepit import tool

@tool
def hello(name: str = "you") -> str:
    return f"hello {name}"
"""
BEFORE = """
snakepit cluster up --adapter my_tools --workers 1 --detach
snakepit session create demo
snakepit var set best 1 --session demo
snakepit var set best 2 --session demo
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory, wheels: list[Path]) -> Path:
    """A virtual environment with both wheels and the packages that the pages mention."""
    folder = tmp_path_factory.mktemp("installed") / "venv"
    venv.create(folder, with_pip=False)
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", str(folder / "bin/python")]
    packages = ["pip", "numpy", "cryptography", "duckdb", "pyarrow"]
    subprocess.run([*pip, "install", "--quiet", "--no-compile", *wheels, *packages], check=True)
    return folder


@pytest.fixture
def default_ports() -> Iterator[None]:
    """Waits until no page in another process uses the ports 7001 and following, and reserves them."""
    with socket.socket(socket.AF_UNIX) as reservation:

        def reserve() -> bool:
            with contextlib.suppress(OSError):
                reservation.bind("\0snakepit-ports-7001")
            return bool(reservation.getsockname())

        wait_until(reserve, 3600)
        yield


@pytest.fixture
def environment(tmp_path: Path, default_ports: None) -> Iterator[dict[str, str]]:
    """The environment of a new user. A cluster that a page leaves running is stopped afterwards."""
    for port in (7001, 7002, 7003, 8017):
        with socket.socket() as probe:
            assert probe.connect_ex(("127.0.0.1", port)) != 0, (
                f"port {port} is in use; stop what listens there"
            )
    variables = {
        name: value for name, value in os.environ.items() if not name.startswith(("SNAKEPIT_", "PYTHON"))
    }
    variables |= {"HOME": str(tmp_path), "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    variables.pop("XDG_STATE_HOME", None)
    yield variables
    binary = next(tmp_path.glob("*env/bin/snakepit"), None)
    if binary is not None:
        subprocess.run([binary, "cluster", "down"], env=variables, check=False, capture_output=True)


def test_readme(environment: dict[str, str], tmp_path: Path, wheels: list[Path]) -> None:
    (tmp_path / "dist").symlink_to(wheels[0].parent)
    scripts = tmp_path / "scripts"
    scripts.mkdir()
    # Replace these scripts, because they are running now: this test is part of `scripts/test`.
    for name in ("test", "package"):
        (scripts / name).write_text("#!/bin/sh\n")
    # The demo runs without its build, which would wait for the lints. `scripts/test` checks that build.
    demo = f'"{sys.executable}" "{ROOT}/scripts/demo.py" --trials 12'
    (scripts / "demo").write_text(f'#!/bin/sh\nSNAKEPIT_BIN="{os.environ["SNAKEPIT_BIN"]}" exec {demo}\n')
    for script in scripts.iterdir():
        script.chmod(0o755)
    page = Page(ROOT / "README.md", tmp_path, environment, tmp_path / "snakepit-env/bin/python")
    try:
        output = page.run()
    finally:
        page.close()
    assert "all checks passed" in output
    assert '"best": 0.3' in output.replace("'", '"')


@pytest.mark.parametrize("name", runnable())
def test_page(environment: dict[str, str], tmp_path: Path, installed: Path, name: str) -> None:
    (tmp_path / "env").symlink_to(installed)
    environment["PATH"] = f"{installed}/bin{os.pathsep}{environment['PATH']}"
    environment["PYTHONPATH"] = str(tmp_path)
    (tmp_path / "my_tools.py").write_text(MY_TOOLS)
    if name != "python/README.md":
        subprocess.run(["bash", "-ec", BEFORE], cwd=tmp_path, env=environment, check=True)
    page = Page(ROOT / name, tmp_path, environment, installed / "bin/python")
    try:
        page.run()
    finally:
        page.close()
