"""Tests of the code identity that a worker reports, and of its check of the constructor."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.fake_node import FakeNode

_FILES = {
    "app/__init__.py": "",
    "app/tools.py": "import json, lib, sibling, app.part\nfrom snakepit import tool\n@tool\ndef one(): ...\n",
    "app/part.py": "x = 1\n",
    "sibling.py": "x = 1\n",
    "unused.py": "x = 1\n",
    "venv/site-packages/lib.py": "x = 1\n",
}
# As a zygote with `preload`, whose files are replaced before it forks.
_SCRIPT = """
import pathlib, sys
from snakepit.worker import _host
sys.path.append("venv/site-packages")
_host.preload("app.tools")
for name in sys.argv[1:]:
    pathlib.Path(name).write_text("x = 22")
print(_host.load("app.tools").code)
"""


def _code(folder: Path, *, before: tuple[str, ...] = (), after: tuple[str, ...] = (), **env: str) -> str:
    for name, text in (_FILES | dict.fromkeys(before, "x = 22")).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    command = [sys.executable, "-c", _SCRIPT, *after]
    return subprocess.check_output(command, cwd=folder, env=os.environ | env, text=True).strip()


def _path(folder: Path) -> str:
    return os.pathsep.join((str(folder), *sys.path))


def test_code_covers_the_adapters_files_as_they_were_imported(tmp_path: Path) -> None:
    first = _code(tmp_path / "a")
    assert re.fullmatch("[0-9a-f]{12}", first)
    others, own = ("unused.py", "venv/site-packages/lib.py"), ("app/part.py", "sibling.py")
    assert _code(tmp_path / "b/c", before=others, after=own, SNAKEPIT_RELEASE="v1") == first
    assert len({first, *(_code(tmp_path / name[0] / "d", before=(name,)) for name in own)}) == 3


def test_release_is_the_code(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_RELEASE="0123456789ab")
    assert link.hello.code == "0123456789ab"


@pytest.mark.parametrize("line", ["asyncio.get_running_loop()", "self.session"])
def test_constructor_that_needs_a_call_does_not_fail_the_start(
    node: FakeNode, tmp_path: Path, line: str
) -> None:
    (tmp_path / "needy.py").write_text(
        "import asyncio\nfrom snakepit import Adapter, tool\n"
        f"class Tools(Adapter):\n    def __init__(self): {line}\n"
        "    @tool\n    async def one(self): return 1\n"
    )
    link, _ = node.start("needy.Tools", PYTHONPATH=_path(tmp_path), SNAKEPIT_WORKER_REPLACES="1")
    assert link.value(link.call("one", session="s1")) == 1


def test_code_depends_on_the_adapter_and_follows_a_reload(tmp_path: Path) -> None:
    (tmp_path / "two.py").write_text(
        "from snakepit import tool\nclass V1:\n    @tool\n    def one(self): ...\nclass V2(V1): ...\n"
    )
    script = """
import importlib, pathlib, sys
from snakepit.worker import _host
print(_host.load("two.V1").code, _host.load("two.V2").code)
file = pathlib.Path("two.py")
file.write_text(file.read_text() + "x = 1")
importlib.reload(sys.modules["two"])
print(_host.load("two.V1").code)
"""
    assert len(set(subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path).split())) == 3


@pytest.mark.parametrize("role", ["", "REPLACES", "STANDBY"])
def test_only_successors_try_an_instance(node: FakeNode, tmp_path: Path, role: str) -> None:
    log = tmp_path / "log"
    log.touch()
    (tmp_path / "hooks.py").write_text(
        f"from snakepit import tool\nlog = open({str(log)!r}, 'a', buffering=1)\nclass Tools:\n"
        "    def __init__(self): print('new', file=log)\n"
        "    async def initialize(self): print('initialize', file=log)\n"
        "    def cleanup(self): print('cleanup', file=log)\n"
        "    @tool\n    def one(self): ...\n"
    )
    variables = {f"SNAKEPIT_WORKER_{role}": "1"} if role else {}
    node.start("hooks.Tools", PYTHONPATH=_path(tmp_path), **variables)
    assert log.read_text().split() == (["new", "initialize", "cleanup"] if role else [])
