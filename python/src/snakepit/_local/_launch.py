"""Launches a cluster and manages its processes until they end."""

from __future__ import annotations

import contextlib
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from snakepit import _installation
from snakepit._local import _keeper, _ports
from snakepit._tools import _importing
from snakepit._transport import _wording
from snakepit.errors import Invalid, Refused, Unavailable

_ATTEMPTS: Final = 5
_LOG_LINES: Final = 12
# The name that `cluster up` gives to the pool of --adapter.
_POOL: Final = "default"
# Longer than the keeper needs to kill nodes that do not stop on request.
_KEEPER_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings of a launch; see `LocalCluster`."""

    nodes: int
    adapter: str
    workers: int
    python: str
    binary: str
    dir: str
    base_port: int
    environment: Mapping[str, str]
    start_timeout_s: float
    shutdown_timeout_s: float


class Launch:
    """One launch of a cluster. `end` can be called from any thread, more than once."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._owner = os.getpid()
        self._keeper: subprocess.Popen[bytes] | None = None
        self._temporary = not settings.dir
        self._reservations = contextlib.ExitStack()
        self.dir = ""
        self.endpoints: list[str] = []

    def begin(self) -> None:
        """Start the nodes and wait until they and their workers are ready.

        Raises Unavailable if the nodes are not ready in time or the workers do not start. The message
        contains the last lines of their logs.
        """
        deadline = time.monotonic() + self._settings.start_timeout_s
        for attempt in range(_ATTEMPTS):
            self._start()
            report = self._read_report(deadline)
            if report is not None:
                self._require_workers(report)
                self.endpoints = report["endpoints"].split(",")
                return
            output = f"{self.command_output()}\n{self.logs()}"
            self.end()
            is_last = attempt + 1 == _ATTEMPTS or self._settings.base_port or self._has_cluster()
            if is_last or not _wording.is_port_in_use(output):
                raise Unavailable(f"the cluster failed to start: {output}", hint="see the lines above")

    def command_output(self) -> str:
        """The last output of the command."""
        with contextlib.suppress(OSError):
            lines = Path(self.dir, "up.log").read_text(errors="replace").splitlines()
            return "\n".join(lines[-_LOG_LINES:])
        return ""

    def logs(self) -> str:
        """The last lines of each node's log."""
        paths = sorted(Path(self.dir).glob("node-*/log"))
        logs = [(path.parent.name, path.read_text(errors="replace").splitlines()) for path in paths]
        return "\n".join("\n".join([f"--- {name}", *lines[-_LOG_LINES:]]) for name, lines in logs)

    def end(self) -> None:
        """Stop all processes. Kills those that do not stop in time."""
        with self._reservations:
            self._stop()

    def _stop(self) -> None:
        keeper, self._keeper = self._keeper, None
        # Only the process that started the cluster may stop it, not a fork.
        if keeper is None or os.getpid() != self._owner:
            return
        grace_s = self._settings.shutdown_timeout_s
        assert keeper.stdin is not None  # noqa: S101
        with contextlib.suppress(OSError):
            keeper.stdin.write(b"%f" % grace_s)
        with contextlib.suppress(OSError):
            keeper.stdin.close()
        try:
            keeper.wait(grace_s + _KEEPER_S)
        except subprocess.TimeoutExpired:
            keeper.kill()
            keeper.wait()
        # The keeper normally did this, unless it was killed.
        _keeper.kill_nodes(self.dir)
        if self._temporary:
            shutil.rmtree(self.dir, ignore_errors=True)
        self.endpoints = []

    def run(self, *arguments: str) -> Any:
        """Run `snakepit cluster` with these arguments, and return its JSON. Raises Refused if it fails."""
        program = binary(self._settings.binary)
        completed = subprocess.run(  # noqa: S603
            [program, "-o", "json", "cluster", *arguments, "--dir", self.dir],
            env=_environment(program, self._settings.environment),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if completed.returncode != 0:
            message, hint = _wording.split_hint(completed.stderr.strip(), "\nhint: ")
            raise Refused(message.removeprefix("error: "), hint=hint)
        return json.loads(completed.stdout)

    @property
    def runs(self) -> bool:
        """Whether the cluster was started and has not ended."""
        return self._keeper is not None and self._keeper.poll() is None

    @property
    def pids(self) -> list[int]:
        """The process ids of the nodes that run."""
        return [pid for pid, _ in _keeper.running_nodes(self.dir)]

    def _start(self) -> None:
        settings = self._settings
        program = binary(settings.binary)
        # Keep the path short, because it is part of the path of a node's Unix socket, whose length is
        # limited.
        self.dir = settings.dir or tempfile.mkdtemp(prefix="snakepit-")
        Path(self.dir).mkdir(parents=True, exist_ok=True)
        command = [program, *self._arguments()]
        keeper = [sys.executable, "-I", "-S", _keeper.__file__, str(os.getpid()), self.dir]
        with open(Path(self.dir, "up.log"), "wb") as log:
            self._keeper = subprocess.Popen(  # noqa: S603
                [*keeper, str(int(self._temporary)), *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
                env=_environment(program, settings.environment),
                start_new_session=True,
            )

    def _arguments(self) -> list[str]:
        settings = self._settings
        arguments = ["-o", "json", "cluster", "up", "--dir", self.dir]
        if not self._has_cluster():
            base = settings.base_port or _ports.reserve_base(settings.nodes, self._reservations)
            arguments += ["--nodes", str(settings.nodes), "--base-port", str(base)]
        elif settings.base_port:
            arguments += ["--base-port", str(settings.base_port)]
        arguments += ["--workers", str(settings.workers if settings.adapter else 0)]
        if settings.adapter and settings.workers:
            arguments += ["--adapter", settings.adapter, "--python", settings.python or sys.executable]
        return [*arguments, "--wait", f"{max(1, int(settings.start_timeout_s))}s"]

    def _has_cluster(self) -> bool:
        return Path(self.dir, "cluster.json").exists()

    def _require_workers(self, report: Any) -> None:
        for pool in report["pools"]:
            # If the folder is used again, it can contain other pools.
            if _importing.is_unguarded(pool["problem"] or ""):
                raise _importing.unguarded(self._settings.adapter)
            if pool["name"] == _POOL and pool["problem"]:
                reason, hint = _wording.split_hint(pool["problem"])
                raise Unavailable(f"the workers failed to start: {reason}\n{self.logs()}", hint=hint)

    def _read_report(self, deadline: float) -> Any:
        """The command's report once all nodes are ready; None if it ends before, or after the deadline."""
        assert self._keeper is not None  # noqa: S101
        assert self._keeper.stdout is not None  # noqa: S101
        output = b""
        with self._keeper.stdout as stdout:
            while time.monotonic() < deadline:
                if not select.select([stdout], [], [], max(0.0, deadline - time.monotonic()))[0]:
                    return None
                data = stdout.read(65_536)
                if not data:
                    return None
                output += data
                with contextlib.suppress(ValueError):
                    return json.loads(output)
        return None


def binary(given: str) -> str:
    """The program: `given`, SNAKEPIT_BIN, the one of this Python environment, or the one on the path.

    Raises Invalid if there is none.
    """
    if program := _installation.find_program(given):
        return str(Path(program).resolve())
    if name := given or os.environ.get("SNAKEPIT_BIN", ""):
        raise Invalid(
            f"executable not found: {name}", hint=f"correct {'binary=' if given else 'SNAKEPIT_BIN'}"
        )
    raise Invalid("executable not found: snakepit", hint=_installation.how_to_get_the_program())


def _environment(program: str, extra: Mapping[str, str]) -> dict[str, str]:
    """The environment for nodes: PATH contains the program's folder, PYTHONPATH this process's modules."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("SNAKEPIT_")}
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), str(Path(program).parent)])
    return {**variables, "PATH": path, "PYTHONPATH": os.pathsep.join(import_paths()), **extra}


def import_paths() -> Sequence[str]:
    """Where this process finds modules, apart from installed packages."""
    installed = [str(Path(prefix).resolve()) for prefix in (sys.prefix, sys.base_prefix)]
    paths = [str(Path(path or ".").resolve()) for path in sys.path]
    outside = [
        path for path in paths if not any(path.startswith(f"{prefix}{os.sep}") for prefix in installed)
    ]
    configured = [path for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path]
    return list(dict.fromkeys([*outside, *configured]))
