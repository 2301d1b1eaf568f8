"""Drives the tools of `holding_tools` in fleets and other workers."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate, wait_until

ADAPTER = "tests.worker.holding_tools"


class Hold(Gate):
    """A gate that also shows whether a tool has reached it."""

    @property
    def has_begun(self) -> bool:
        return os.path.exists(f"{self.path}.begun")

    def wait(self) -> None:
        wait_until(lambda: self.has_begun)

    def start(self, link: Link, tool: str = "hold") -> int:
        """Call a tool, and wait until it runs."""
        sequence = link.call(tool, gate=self.path)
        self.wait()
        return sequence


def holds(folder: Path, count: int) -> list[Hold]:
    return [Hold(folder / f"gate-{number}") for number in range(count)]


def last_heartbeat(link: Link) -> wire.Heartbeat:
    return next((it.heartbeat for it in link.messages[::-1] if it.HasField("heartbeat")), wire.Heartbeat())


def configure(node: FakeNode, *, cancel_grace_ms: int = FOREVER_MS) -> None:
    """For the next streams. Workers send only the first heartbeat, and those that report a change."""
    node._welcome.cancel_grace_ms = cancel_grace_ms
    node._welcome.heartbeat_interval_ms = node._welcome.drain_timeout_ms = FOREVER_MS


def start_external(node: FakeNode, *arguments: str) -> tuple[Link, subprocess.Popen[bytes]]:
    node.token = ""
    variables = {"SNAKEPIT_ENDPOINTS": f"unix:{node.socket}", "PYTHONPATH": str(Path(__file__).parents[2])}
    node.workers.append(worker := subprocess.Popen([sys.executable, *arguments], env=os.environ | variables))
    return node.links.get(timeout=WAIT_S), worker


def start_fleet(node: FakeNode, folder: Path, settings: str) -> tuple[Link, subprocess.Popen[bytes]]:
    manifest = f'[project]\nname = "shop"\n[tool.snakepit]\nadapter = "{ADAPTER}"\n{settings}\n'
    (folder / "pyproject.toml").write_text(manifest)
    return start_external(node, "-m", "snakepit.worker", "--project", str(folder))
