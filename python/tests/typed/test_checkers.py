"""Runs mypy and pyright on `uses.py`."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

from tests.mcp.clients.packages import npm

USES = Path(__file__).with_name("uses.py")
PYTHON = USES.parents[2]
WRONG = {
    (USES.name, n) for n, line in enumerate(USES.read_text().splitlines(), 1) if line.endswith("# wrong")
}


def _check(*command: str | Path) -> str:
    done = subprocess.run([*command, USES], cwd=PYTHON, capture_output=True, text=True, check=False)
    errors = re.findall(r"(\w+\.pyi?):(\d+):(?:\d+ -)? error:", done.stdout)
    assert {(file, int(line)) for file, line in errors} == WRONG, done.stdout + done.stderr
    return done.stdout


def test_mypy() -> None:
    printed = _check(sys.executable, "-m", "mypy", "--strict", "--no-color-output")
    # Only the call by name with a positional argument gets the list.
    assert printed.count("Possible overload variants") == 1


def test_pyright(tmp_path: Path) -> None:
    settings = tmp_path / "pyrightconfig.json"
    settings.write_text(json.dumps({"typeCheckingMode": "strict", "extraPaths": [str(PYTHON)]}))
    pyright = npm("pyright@1.1.414") / "node_modules/pyright/index.js"
    _check("node", pyright, "--project", settings, "--pythonpath", sys.executable)
