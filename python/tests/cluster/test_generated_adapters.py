"""Runs the adapters and tests that `snakepit gen adapter` writes."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

TEMPLATES = Path(__file__).parents[3] / "node/cli/src/commands/generate/templates"


@pytest.mark.skipif(not TEMPLATES.exists(), reason="the templates are only in the repository")
def test_generated_tests_pass(tmp_path: Path) -> None:
    for kind in ("tools", "class", "bridge"):
        name = f"my_{kind}"
        for file, template in ((f"{name}.py", f"{kind}.py"), (f"test_{name}.py", f"test_{kind}.py")):
            text = (TEMPLATES / template).read_text().replace("{{name}}", name).replace("{{class}}", "Tools")
            text = text.replace("{{source}}", repr(name))
            (tmp_path / file).write_text(text.replace("{{adapter}}", f"{name}.Tools"))
    command = [sys.executable, "-m", "pytest", "-W", "error", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=tmp_path, check=False, capture_output=True, text=True)
    assert "9 passed" in done.stdout, done.stdout
