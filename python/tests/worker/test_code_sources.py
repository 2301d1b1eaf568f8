"""The code identity covers the files that a tool imports only when it runs."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from snakepit.worker._runtime import _code

_TOOL = "from snakepit import tool\n@tool\ndef one():\n    import lazy\n"


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.parametrize(
    ("root", "adapter", "others", "lazy"),
    [
        (".", "tools", ["pyproject.toml"], "lazy.py"),
        ("src", "app.tools", ["pyproject.toml"], "src/lazy/part.py"),
        (".", "app.tools", ["app/__init__.py"], "app/lazy.py"),
    ],
)
def test_a_later_import_counts(tmp_path: Path, root: str, adapter: str, others: list[str], lazy: str) -> None:
    def code(folder: Path, text: str) -> bytes:
        tools = f"{root}/{adapter.replace('.', '/')}.py"
        write(folder, {tools: _TOOL, lazy: text} | dict.fromkeys(others, ""))
        script = f"from snakepit.worker import _host; print(_host.load({adapter!r}).code)"
        return subprocess.check_output([sys.executable, "-c", script], cwd=folder / root)

    assert code(tmp_path / "a", "x = 1") == code(tmp_path / "b", "x = 1") != code(tmp_path / "c", "x = 2")


def test_only_source_files_count(tmp_path: Path) -> None:
    sources = ["tools.py", "app/__init__.py", "app/migrations/0001_first.py", "space/part/deep.py"]
    others = [
        "worker.log",
        ".#tools.py",
        "__pycache__/tools.py",
        ".venv/a.py",
        "env/pyvenv.cfg",
        "env/bin/a.py",
    ]
    write(tmp_path, dict.fromkeys([*sources, *others, "node_modules/a/b.py", "data/2027/01/a.py"], ""))
    (tmp_path / "loop").symlink_to(tmp_path)
    (tmp_path / "broken.py").symlink_to("nowhere")
    expected = {"tools", "app", "app.migrations.0001_first", "space.part.deep"}
    assert set(_code.read_sources(str(tmp_path))) == expected
