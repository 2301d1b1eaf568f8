"""Tests that a worker which cannot start reports the reason in one line for the node."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from importlib.metadata import PackageNotFoundError
from pathlib import Path

import pytest

from snakepit.worker._runtime import _failure
from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S, wait_until

_RAISES = """
def load():
    raise RuntimeError("no model\\nfor password=geheim")
load()
"""
# An older version of a package, installed before the real one.
_OLD_PROTOBUF = """
class VersionError(Exception): ...
VersionError.__module__ = "google.protobuf.runtime_version"
raise VersionError("gencode 7.35.1 runtime 6.33.0")
"""


def _output_lines(node: FakeNode, folder: Path, source: str, adapter: str = "broken") -> list[str]:
    """The output of a worker that tries to serve this source."""
    (folder / "broken.py").write_text(source)
    worker = node.spawn(adapter, PYTHONPATH=str(folder))
    _, err = worker.communicate(timeout=WAIT_S)
    assert worker.returncode == 2
    lines: list[str] = err.decode().splitlines()
    return lines


@pytest.mark.parametrize(
    ("source", "reason", "hint"),
    [
        (
            "import no_such_library",
            "ModuleNotFoundError: No module named 'no_such_library'",
            " -m pip install",
        ),
        ("def f(\n", "SyntaxError: '(' was never closed (broken.py, line 1)", ""),
        (_RAISES, "RuntimeError: no model", ""),
        ("raise ValueError('no password: ' + chr(34))", "ValueError: no password: ***", ""),
        ("raise SystemExit(0)", "SystemExit: 0", ""),
        ("x = 1", "broken has no tools", "@tool"),
        (
            _OLD_PROTOBUF,
            "google.protobuf.runtime_version.VersionError: gencode 7.35.1 runtime 6.33.0",
            "python -m pip install 'protobuf",
        ),
    ],
)
def test_the_last_line_is_the_reason(
    node: FakeNode, tmp_path: Path, source: str, reason: str, hint: str
) -> None:
    *earlier_lines, last_line = _output_lines(node, tmp_path, source)
    actual_reason, _, actual_hint = last_line.removeprefix(_failure.MARK).partition("; hint: ")
    assert last_line.startswith(_failure.MARK)
    assert actual_reason == reason
    assert hint in actual_hint if hint else not actual_hint
    # Frames of the runtime itself are not useful.
    assert not any("snakepit/worker" in line or "importlib" in line for line in earlier_lines), earlier_lines
    assert not any("geheim" in line for line in earlier_lines), earlier_lines


_FINDS_NOTHING = """
from snakepit import tool

class Models:
    instance = "worker"
    def {method}(self):
        self.path = next(iter([]))
    @tool
    def one(self): ...
"""


@pytest.mark.parametrize("method", ["__init__", "initialize"])
def test_worker_without_its_model_says_so(node: FakeNode, tmp_path: Path, method: str) -> None:
    lines = _output_lines(node, tmp_path, _FINDS_NOTHING.format(method=method), adapter="broken.Models")
    assert "StopIteration was raised: next() found no item" in lines[-1]
    assert "    self.path = next(iter([]))" in lines
    assert not any("snakepit/worker" in line for line in lines)


# On Python 3.15, a file named email.py doesn't break the worker's start.
HIDDEN_EARLY = ["email"] if sys.version_info < (3, 15) else []


@pytest.mark.parametrize("name", [*HIDDEN_EARLY, "enum", "queue", "json", "traceback", "grpc"])
def test_file_that_hides_a_module_is_named(node: FakeNode, tmp_path: Path, name: str) -> None:
    (tmp_path / f"{name}.py").write_text("x = 1\n")
    worker = node.spawn("broken", PYTHONPATH=os.pathsep.join((str(tmp_path), *sys.path)))
    _, err = worker.communicate(timeout=WAIT_S)
    assert worker.returncode
    kind = "the installed package" if name == "grpc" else "Python's module"
    last_line = err.decode().splitlines()[-1]
    assert last_line.endswith(f"; hint: your file {tmp_path}/{name}.py hides {kind} {name}; rename it")


def test_file_that_hides_a_module_from_a_library_is_named(node: FakeNode, tmp_path: Path) -> None:
    (tmp_path / "calendar.py").write_text("x = 1\n")
    lines = _output_lines(node, tmp_path, "import calendar\ncalendar.timegm(())")
    assert lines[-1].endswith(
        f"hint: your file {tmp_path}/calendar.py hides Python's module calendar; rename it"
    )


def test_other_errors_name_no_file(node: FakeNode, tmp_path: Path) -> None:
    (tmp_path / "helpers.py").write_text("x = 1\n")
    lines = _output_lines(node, tmp_path, "import helpers\nhelpers.y")
    assert lines[-1].endswith("AttributeError: module 'helpers' has no attribute 'y'")


def test_missing_metadata_is_not_a_missing_adapter(node: FakeNode, tmp_path: Path) -> None:
    lines = _output_lines(node, tmp_path, "from importlib import metadata\nmetadata.version('broken')")
    assert any('broken.py", line 2' in line for line in lines)
    assert "PackageNotFoundError: No package metadata was found for broken" in lines[-1]


def test_hints_in_a_release_name_the_project(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SNAKEPIT_RELEASE", "0123456789ab")
    assert "deploy --dry-run" in _failure.suggest_hint(ModuleNotFoundError("x"))
    assert "static `version`" in _failure.suggest_hint(PackageNotFoundError("x"))
    assert "newer typing-extensions" in _failure.suggest_hint(ImportError("x", name="typing_extensions"))


def test_missing_module_has_a_hint(node: FakeNode, tmp_path: Path) -> None:
    (last_line,) = _output_lines(node, tmp_path, "", adapter="my_tolls")
    assert last_line.startswith(
        f"{_failure.MARK}there is no module my_tolls; hint: correct the adapter's name"
    )
    assert str(Path.cwd()) in last_line


@pytest.mark.parametrize("arguments", [["--adapter", "x"], ["--zygote"]])
def test_missing_dependency_is_reported(node: FakeNode, tmp_path: Path, arguments: list[str]) -> None:
    package = tmp_path / "google" / "protobuf"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text(_OLD_PROTOBUF)
    # The zygote checks its socket first.
    own_socket, zygote_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with own_socket, zygote_socket:
        worker = subprocess.run(
            [sys.executable, "-m", "snakepit.worker", *arguments],
            env=node.environment("x", PYTHONPATH=str(tmp_path)),
            stdin=zygote_socket.fileno(),
            capture_output=True,
            text=True,
            check=False,
        )
    assert worker.returncode == 2
    last_line = worker.stderr.splitlines()[-1]
    assert "runtime 6.33.0; hint: " in last_line
    assert "-m pip install 'protobuf<8,>=5" in last_line


def test_slow_import_logs_its_stack(tmp_path: Path) -> None:
    (tmp_path / "slow.py").write_text("import sys\nsys.stdin.read()\n")
    source = "from snakepit.worker._host import log_stacks\nwith log_stacks(0.2):\n    import slow\n"
    log = tmp_path / "log"
    stack = f'(most recent call first):\n  File "{tmp_path}/slow.py", line 2 in <module>\n'
    with (
        log.open("w") as file,
        subprocess.Popen(
            [sys.executable, "-c", source], cwd=tmp_path, stdin=subprocess.PIPE, stderr=file
        ) as process,
    ):
        wait_until(lambda: stack in log.read_text())
    assert process.returncode == 0
