"""Runs the shell and Python blocks of each page unchanged, in order, with the wheels of `scripts/package`.

test_examples.py makes sure that other tests take the other blocks.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import venv
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

import snakepit
from tests.manual.documents import INSTALL, README, TUTORIAL, Page, creates_project, runnable
from tests.mcp.clients.packages import LOCKS
from tests.support.machines import own_loopback

ROOT = Path(__file__).parents[3]
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")
ASSUMED = ("pip", "numpy", "cryptography")
INSTALLED_BY_PAGES = ("fastapi", "uvicorn", "httpx", "pytest")
# Prerequisites of the pages that don't create a project.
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
def downloads(tmp_path_factory: pytest.TempPathFactory, wheels: list[Path]) -> Path:
    """The pinned packages that pages install. Pages run without a network, so pip takes them from here."""
    folder = tmp_path_factory.mktemp("downloads")
    download = ["download", "--quiet", "--dest", folder, "--constraint", LOCKS / "dev.txt"]
    subprocess.run([*PIP, *download, *wheels, *ASSUMED, *INSTALLED_BY_PAGES], check=True)
    return folder


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory, wheels: list[Path], downloads: Path) -> Path:
    """A virtual environment with both wheels and the packages that the pages mention."""
    folder = tmp_path_factory.mktemp("installed") / "venv"
    venv.create(folder, with_pip=False)
    install = ["--python", folder / "bin/python", "install", "--quiet", "--no-compile", "--no-index"]
    subprocess.run([*PIP, *install, "--find-links", downloads, *wheels, *ASSUMED], check=True)
    return folder


@dataclass
class User:
    """A new user, with a home folder and a loopback interface on which the default ports are free."""

    home: Path
    environment: dict[str, str]
    enter: list[str]

    def run(self, *command: str, check: bool = True) -> None:
        subprocess.run([*self.enter, *command], cwd=self.home, env=self.environment, check=check)

    def follow(self, name: str, python: Path) -> str:
        with contextlib.closing(Page(ROOT / name, self.home, self.environment, python, self.enter)) as page:
            return page.run()


@pytest.fixture
def user(tmp_path: Path, downloads: Path) -> Iterator[User]:
    """A cluster that a page leaves running is stopped afterwards."""
    variables = {
        name: value for name, value in os.environ.items() if not name.startswith(("SNAKEPIT_", "PYTHON"))
    }
    variables |= {"HOME": str(tmp_path), "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(downloads)}
    variables.pop("XDG_STATE_HOME", None)
    # The downloads fit only this version of Python.
    (tmp_path / ".python").mkdir()
    (tmp_path / ".python/python3").symlink_to(Path(sys.executable).resolve())
    variables["PATH"] = f"{tmp_path}/.python{os.pathsep}{variables['PATH']}"
    with own_loopback() as enter:
        user = User(tmp_path, variables, enter)
        yield user
        # Projects and the tutorial keep their clusters in folders of their own.
        folders = [*tmp_path.glob("*/.snakepit"), tmp_path / "cluster"]
        for options in ([], *(["--dir", str(folder)] for folder in folders)):
            user.run(os.environ["SNAKEPIT_BIN"], "cluster", "down", *options, check=False)


def write_script(path: Path, command: str = "") -> None:
    """Replace a script that is running now, because this test is part of `scripts/test`."""
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{command}\n")
    path.chmod(0o755)


def test_readme(user: User, tmp_path: Path) -> None:
    binary = os.environ["SNAKEPIT_BIN"]
    # The demo runs without its build, which would wait for the lints. `scripts/test` checks that build.
    (tmp_path / ".venv").symlink_to(sys.prefix)
    (tmp_path / "target/debug").mkdir(parents=True)
    (tmp_path / "target/debug/snakepit").symlink_to(binary)
    demo = f'SNAKEPIT_BIN="{binary}" exec "{sys.executable}" "{ROOT}/scripts/demo.py" --trials 12'
    write_script(tmp_path / "scripts/demo", demo)
    write_script(tmp_path / "scripts/test")
    output = user.follow(README, Path(sys.executable))
    assert "all checks passed" in output
    assert re.search(r'^70\n\{"result":50,', output, re.MULTILINE)
    assert "value -49 is below minimum 0" in output
    after_kill = output.rpartition("killed node ")[2]
    changes = re.findall(r" credit\b.* = (\d+) .* (ann|bob) ", after_kill)
    assert changes == [("100", "ann"), ("70", "ann"), ("50", "bob"), ("40", "ann")]
    assert "\n100\n" in after_kill
    assert len(re.findall(r" ok$", output.rpartition("VERDICT")[2], re.MULTILINE)) == 3


def test_install(user: User, tmp_path: Path, wheels: list[Path]) -> None:
    (tmp_path / "dist").symlink_to(wheels[0].parent)
    write_script(tmp_path / "scripts/package")
    output = user.follow(INSTALL, tmp_path / "snakepit-env/bin/python")
    assert output.splitlines()[-1] == f"snakepit {snakepit.__version__}"


def test_tutorial(user: User, tmp_path: Path, wheels: list[Path]) -> None:
    # A clone after the demo. Unlike ours, its environment lacks the packages that the page must install.
    clone = tmp_path / "clone"
    (clone / "target/debug").mkdir(parents=True)
    (clone / "target/debug/snakepit").symlink_to(os.environ["SNAKEPIT_BIN"])
    python = clone / ".venv/bin/python"
    venv.create(clone / ".venv", symlinks=True)
    pip = (*PIP, "--python", str(python), "--quiet")
    user.run(*pip, "install", "--no-compile", "pip", *map(str, wheels))
    user.run(*pip, "uninstall", "--yes", "snakepit-server")
    user.environment["CLONE"] = str(clone)
    output = user.follow(TUTORIAL, python)
    assert '"paid"\n40\n' in output
    assert "1 passed" in output
    assert re.search(r'^checkout@order-17 .* "Ship this order\?"', output, re.MULTILINE)
    refused, accepted = output.split("exit code 1\n")
    assert "recorded step pay as entry 1, but the code now reaches step email" in refused
    assert "1 open job passed the check" in accepted
    old, new = re.findall(r"shop runs release (\w+) on ", output)
    assert re.findall(r"step pay succeeded.*\[code (\w+)", output) == [old]
    assert f'checkout returned "shipped"  [code {new}]' in output
    assert "staff-eve (unverified)  job checkout: answered question" in output
    assert "Thank you" not in accepted
    assert output.split()[-1] == "verified"


@pytest.mark.parametrize("name", runnable())
def test_page(user: User, tmp_path: Path, installed: Path, name: str) -> None:
    user.environment["PATH"] = f"{installed}/bin{os.pathsep}{user.environment['PATH']}"
    if name != "python/README.md" and not creates_project(name):
        user.environment["PYTHONPATH"] = str(tmp_path)
        (tmp_path / "my_tools.py").write_text(MY_TOOLS)
        user.run("bash", "-ec", BEFORE)
    user.follow(name, installed / "bin/python")
