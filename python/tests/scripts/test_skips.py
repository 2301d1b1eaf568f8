"""Tests that no test is silently skipped in CI."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import skips

CONFTEST = """
from pathlib import Path
import skips

def pytest_configure(config):
    skips.guard(config, Path("allowed.txt"))
"""
TESTS = """
import pytest

@pytest.fixture
def printer(): pytest.skip("no printer here")

def test_passes(): pass

def test_in_fixture(printer): pass

def test_in_body(): pytest.skip("no scanner here")

@pytest.mark.skipif(True, reason="no camera here")
def test_marked(): pass
"""
MODULE = "import pytest\npytest.skip('no modem here', allow_module_level=True)\n"
PROCESSES = pytest.mark.parametrize("options", [[], ["-p", "xdist", "-n", "1"]], ids=["alone", "xdist"])


def run(folder: Path, allowed: str, options: list[str], *, ci: bool = True) -> tuple[int, list[str]]:
    """The exit code of a run with four skips, and the skips that it has refused."""
    files = {
        "pytest.ini": "",
        "skips.py": Path(skips.__file__).read_text(),
        "conftest.py": CONFTEST,
        "test_some.py": TESTS,
        "test_module.py": MODULE,
        "allowed.txt": allowed,
    }
    for name, text in files.items():
        (folder / name).write_text(text)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("CI", "PYTEST"))}
    environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **({"CI": "true"} if ci else {})}
    command = [sys.executable, "-m", "pytest", "-q", *options]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert "1 passed, 4 skipped" in done.stdout, done.stdout + done.stderr
    return done.returncode, [line for line in done.stdout.splitlines() if line.startswith("test_")]


@PROCESSES
def test_other_skips_fail_in_ci(tmp_path: Path, options: list[str]) -> None:
    # Neither a comment, an empty line nor the middle of a reason allows anything.
    assert run(tmp_path, "# no modem\n\nscanner\n", options) == (
        1,
        [
            "test_module.py: no modem here",
            "test_some.py::test_in_body: no scanner here",
            "test_some.py::test_in_fixture: no printer here",
            "test_some.py::test_marked: no camera here",
        ],
    )


@PROCESSES
def test_listed_skips_pass(tmp_path: Path, options: list[str]) -> None:
    assert run(tmp_path, "no modem\nno scanner\nno printer\nno camera here\n", options) == (0, [])


def test_skips_pass_outside_of_ci(tmp_path: Path) -> None:
    assert run(tmp_path, "", [], ci=False) == (0, [])


def test_this_run_is_guarded_in_ci(pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch) -> None:
    from tests import conftest

    guarded: list[pytest.Config] = []
    monkeypatch.setattr(skips, "guard", guarded.append)
    conftest.pytest_configure(pytestconfig)
    assert guarded == [pytestconfig]
    assert skips.ALLOWED.exists()
