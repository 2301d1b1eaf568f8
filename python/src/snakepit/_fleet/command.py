"""The command `snakepit-worker --project`, from its arguments to its exit code."""

from __future__ import annotations

import argparse
import os
import sys
import threading
from collections.abc import Sequence
from typing import Final, NoReturn

from snakepit._fleet import health, settings, shutdown, signals
from snakepit._local._project import Project, read_project
from snakepit._transport._targets import find_own_cluster
from snakepit.errors import Invalid
from snakepit.worker._process import _start
from snakepit.worker._runtime import _life, _output
from snakepit.worker._runtime._output import logger

# Set for the second run of the command, which has the project's environment.
_IS_PREPARED: Final = "_SNAKEPIT_PREPARED"


def run(arguments: Sequence[str]) -> NoReturn:
    """Serve a project, and end the process. Raises Invalid for wrong settings."""
    signals.on_stop(lambda: os._exit(_life.EXIT_DRAINED))
    options = _parser().parse_args(arguments)
    project = _enter(options)
    tool_settings = settings.tool_settings(project)
    targets, tls = find_own_cluster()
    is_ready = threading.Event()
    if options.health_port:
        health.serve_probes(options.health_port, is_ready)
    _start.set_up(tool_settings.log_level, slots=tool_settings.slots)
    _output.log_as_printed()
    shutdown.kill_children_at_exit()
    for warning in settings.ignored_settings(project):
        logger.warning("%s", warning)

    from snakepit._fleet.worker import FleetWorker
    from snakepit.worker import _worker

    def serve() -> int:
        host, main = _worker.load(tool_settings)
        worker = FleetWorker(project, tool_settings, host, main, cluster=(targets, tls), is_ready=is_ready)
        return _worker.serve(worker, main)

    _start.run_to_exit(serve)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="snakepit-worker",
        description="Serve a project's tools as a worker of its pool, which needs the setting served_by. "
        "SNAKEPIT_ENDPOINTS must have the connection string of that user.",
        allow_abbrev=False,
    )
    parser.add_argument("--project", required=True, metavar="DIR", help="the directory with pyproject.toml")
    parser.add_argument("--health-port", default="", metavar="[HOST:]PORT", help="serve /livez and /readyz")
    return parser


def _enter(options: argparse.Namespace) -> Project:
    """Change to the project's directory and environment. Python reads some variables only when it starts."""
    project = read_project(options.project, path_hint="pass the project's directory to --project")
    wanted = settings.environment(project, os.environ)
    folder = project.dir / str(project.settings.get("cwd", ""))
    try:
        os.chdir(folder)
    except OSError as error:
        raise Invalid(f"cannot change to {folder}: {error.strerror}", hint="correct cwd") from None
    if not os.environ.pop(_IS_PREPARED, "") and wanted != os.environ:
        signals.defer()
        wanted[_IS_PREPARED] = "1"
        arguments = [f"--project={project.dir}", f"--health-port={options.health_port}"]
        os.execve(sys.executable, [sys.executable, "-P", "-m", "snakepit.worker", *arguments], wanted)  # noqa: S606
    os.environ["SNAKEPIT_POOL"] = project.name
    os.environ["SNAKEPIT_WORKER_SRC"] = str(project.src)
    return project
