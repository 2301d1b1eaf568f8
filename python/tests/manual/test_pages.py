"""Runs the shell and Python blocks of each page unchanged, in order, with the wheels of `scripts/package`.

test_examples.py makes sure that other tests take the other blocks.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

import snakepit
from tests.manual.documents import INSTALL, README, TUTORIAL, Page, runnable
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
# These pages start their own cluster, or need none.
SELF_CONTAINED = ("docs/guides/http.md", "docs/guides/testing.md", "docs/guides/tools.md", "python/README.md")
# Prerequisites of the other pages.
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
    if not os.environ.get("SNAKEPIT_BIN"):
        pytest.skip("SNAKEPIT_BIN does not name the snakepit program; scripts/test sets it")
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
    # The tutorial keeps its cluster in a folder of its own.
    for options in ([], ["--dir", str(tmp_path / "cluster")]):
        down = [os.environ["SNAKEPIT_BIN"], "cluster", "down", *options]
        subprocess.run(down, env=variables, check=False, capture_output=True)


def run(name: str, folder: Path, environment: dict[str, str], python: Path) -> str:
    with contextlib.closing(Page(ROOT / name, folder, environment, python)) as page:
        return page.run()


def write_script(path: Path, command: str = "") -> None:
    """Replace a script that is running now, because this test is part of `scripts/test`."""
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{command}\n")
    path.chmod(0o755)


def test_readme(environment: dict[str, str], tmp_path: Path) -> None:
    binary = os.environ["SNAKEPIT_BIN"]
    # The demo runs without its build, which would wait for the lints. `scripts/test` checks that build.
    (tmp_path / ".venv").symlink_to(sys.prefix)
    (tmp_path / "target/debug").mkdir(parents=True)
    (tmp_path / "target/debug/snakepit").symlink_to(binary)
    demo = f'SNAKEPIT_BIN="{binary}" exec "{sys.executable}" "{ROOT}/scripts/demo.py" --trials 12'
    write_script(tmp_path / "scripts/demo", demo)
    write_script(tmp_path / "scripts/test")
    output = run(README, tmp_path, environment, Path(sys.executable))
    assert "all checks passed" in output
    assert re.search(r'"best": 0.3,\s+"rate": 0.2', output)
    assert len(re.findall(r" ok$", output.rpartition("VERDICT")[2], re.MULTILINE)) == 3


def test_install(environment: dict[str, str], tmp_path: Path, wheels: list[Path]) -> None:
    (tmp_path / "dist").symlink_to(wheels[0].parent)
    write_script(tmp_path / "scripts/package")
    output = run(INSTALL, tmp_path, environment, tmp_path / "snakepit-env/bin/python")
    assert output.splitlines()[-1] == f"snakepit {snakepit.__version__}"


def test_tutorial(environment: dict[str, str], tmp_path: Path, wheels: list[Path]) -> None:
    # pip would compile this wheel from the clone.
    [wheel] = wheels[0].parent.glob("from-source/*.whl")
    environment["CLONE"] = str(wheel)
    output = run(TUTORIAL, tmp_path, environment, tmp_path / "snakepit-env/bin/python")
    assert '"best": 0.3' in output
    assert "'best': 0.4" in output
    assert re.search(r"^best .* bob .*rate.*99", output, re.MULTILINE)
    assert "with the value of version 3: 0.4" in output
    assert output.split()[-1] == "verified"


@pytest.mark.parametrize("name", runnable())
def test_page(environment: dict[str, str], tmp_path: Path, installed: Path, name: str) -> None:
    environment["PATH"] = f"{installed}/bin{os.pathsep}{environment['PATH']}"
    if name not in SELF_CONTAINED:
        environment["PYTHONPATH"] = str(tmp_path)
        (tmp_path / "my_tools.py").write_text(MY_TOOLS)
        subprocess.run(["bash", "-ec", BEFORE], cwd=tmp_path, env=environment, check=True)
    run(name, tmp_path, environment, installed / "bin/python")
