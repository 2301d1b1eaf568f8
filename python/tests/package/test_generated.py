"""Tests that the generators of the client and of its reference notice what is missing or out of date."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SESSION = "python/src/snakepit/_client/_aio_session.py"


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    for folder in ("python/src/snakepit", "scripts/lib"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "docs/reference").mkdir(parents=True)
    for file in ("docs/reference/python-api.md", "python/pyproject.toml"):
        shutil.copy(ROOT / file, tmp_path / file)
    return tmp_path


@pytest.mark.parametrize(
    ("script", "old", "new", "problem"),
    [
        ("sync_client.py", "attempts: int = 16", "attempts: int = 8", "_client/_session.py is out of date"),
        ("python_api.py", "def touch(self)", "def touch(self, x: int)", "python-api.md is out of date"),
        (
            "python_api.py",
            '"""Let the session expire `ttl_s` seconds after its last use, '
            'counted from now, or never with None."""',
            "",
            "set_ttl is public, but has no",
        ),
    ],
)
def test_check_fails_after_a_change(copy: Path, script: str, old: str, new: str, problem: str) -> None:
    text = (copy / SESSION).read_text()
    assert old in text
    (copy / SESSION).write_text(text.replace(old, new))
    command = [sys.executable, copy / "scripts/lib" / script, "--check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    errors = [line for line in done.stderr.splitlines() if line.startswith("error: ")]
    assert (done.returncode, len(errors)) == (1, 1), done.stderr
    assert problem in errors[0]
