"""Tests of parallel threads in a free-threaded interpreter. Skipped if there is none."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit.worker._connection import _hello
from tests.support.fake_node import FakeNode, Link

SOURCE = Path(snakepit.__file__).parent.parent
# scripts/lib/allowed_skips.txt has this reason.
MISSING = "no free-threaded Python with grpcio"


def free_threaded() -> str:
    """An interpreter without the global lock that can import the package. Skips the test if there is none."""
    own_interpreter = sys.executable if sysconfig.get_config_var("Py_GIL_DISABLED") else ""
    named = os.environ.get("SNAKEPIT_FREE_THREADED_PYTHON", "") or own_interpreter
    interpreter = named or next(filter(None, map(shutil.which, ("python3.14t", "python3.13t"))), "")
    if not interpreter:
        pytest.skip(
            f"{MISSING}: neither python3.14t nor python3.13t is on the path, and "
            "SNAKEPIT_FREE_THREADED_PYTHON names none"
        )
    program = "import sys, snakepit.worker._worker; print(sys._is_gil_enabled())"
    environment = os.environ | {"PYTHONPATH": str(SOURCE), "PYTHON_GIL": "0"}
    completed = subprocess.run(
        [interpreter, "-c", program], env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    if completed.returncode:
        # Any other error is a fault of the package.
        assert "No module named" in completed.stderr, completed.stderr
        pytest.skip(f"{MISSING}: {interpreter} says {completed.stderr.strip().splitlines()[-1]}")
    assert completed.stdout.strip() == "False"
    return interpreter


def test_slots_run_in_parallel(node: FakeNode) -> None:
    node.python = free_threaded()
    link, _ = node.start(
        SNAKEPIT_WORKER_SLOTS="2",
        SNAKEPIT_WORKER_CONCURRENCY="thread",
        PYTHON_GIL="0",
        PYTHONPATH=os.pathsep.join([str(SOURCE), str(Path(__file__).parents[2])]),
    )
    assert not link.hello.gil
    for call in link.call_many([("spin", {"calls": 2})] * 2):
        link.value(call)


def test_hello_reports_the_global_lock(link: Link) -> None:
    assert link.hello.gil is _hello.has_gil()


@pytest.mark.parametrize(("supports_free_threading", "locked"), [(False, True), (True, False), (True, True)])
def test_warning_if_the_global_lock_was_turned_on(
    monkeypatch: pytest.MonkeyPatch, supports_free_threading: bool, locked: bool
) -> None:
    def variable(_name: str) -> Any:
        return int(supports_free_threading)

    monkeypatch.setattr(sysconfig, "get_config_var", variable)
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: locked, raising=False)
    warning = _hello.gil_warning()
    assert bool(warning) is (supports_free_threading and locked)
    assert not warning or "PYTHON_GIL=0" in warning
