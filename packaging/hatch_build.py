"""Hooks for the pyproject.toml in the root, whose wheel has the Python package and the `snakepit` program."""

from __future__ import annotations

import os
import runpy
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

ROOT = Path(__file__).resolve().parents[1]
# The profile of Cargo.toml for the program.
PROFILE = "SNAKEPIT_BUILD_PROFILE"
ONLY_THE_CLIENT = "to install only the client, which compiles nothing, add #subdirectory=python to the URL"


class Metadata(MetadataHookInterface):
    """Describes the package as python/pyproject.toml does."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Fill in the dynamic fields."""
        project = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]
        project["dependencies"] = runpy.run_path(str(ROOT / "python/hatch_build.py"))["DEPENDENCIES"]
        # Those of the program.
        program = tomllib.loads((ROOT / "node/cli/pyproject.toml").read_text())["project"]
        project["dependencies"] += program["dependencies"]
        metadata.update({field: project[field] for field in metadata["dynamic"]})


class Program(BuildHookInterface[Any]):
    """Compiles the program, and generates the protobuf modules."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002
        """Add the program to the scripts of the wheel."""
        if sys.platform != "linux":
            sys.exit(f"error: nodes run only on Linux\nhint: {ONLY_THE_CLIENT}")
        runpy.run_path(str(ROOT / "python/generate_protos.py"))["generate"]()
        command = ["bash", str(ROOT / "scripts/build"), os.environ.get(PROFILE) or "quick"]
        build = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)  # noqa: S603
        if build.returncode != 0:
            sys.exit(f"error: the program was not built; the cause is above\nhint: {ONLY_THE_CLIENT}")
        platform = sysconfig.get_platform().replace("-", "_")
        build_data.update(pure_python=False, tag=f"py3-none-{platform}")
        build_data["shared_scripts"][build.stdout.splitlines()[-1]] = "snakepit"
