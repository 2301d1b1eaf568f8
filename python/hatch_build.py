"""Hooks of the build: the package's dependencies, and the protobuf modules."""

from __future__ import annotations

import os
import sys
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

# Deployed projects must fit these ranges, so keep the floors low. The group `lowest` pins them for tests.
DEPENDENCIES = ["grpcio>=1.64.1,<2", "hpack>=4,<5", "protobuf>=5.26,<8"]
# Set by scripts/package. An installation from the repository uses the binary that is built there.
WITH_SERVER = "SNAKEPIT_PACKAGE_WITH_SERVER"


class Dependencies(MetadataHookInterface):
    """Adds the package of the `snakepit` binary to released wheels; there are binaries for Linux only."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Fill in what pyproject.toml leaves to this hook."""
        server = f"snakepit-server=={metadata['version']}; sys_platform == 'linux'"
        metadata["dependencies"] = [*DEPENDENCIES, *([server] if os.environ.get(WITH_SERVER) else [])]


class ProtoHook(BuildHookInterface[Any]):
    """Generates from ../proto; an unpacked sdist has no ../proto and brings the modules along."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002
        """Generate, or check that the modules are there."""
        sys.path.insert(0, self.root)
        import generate_protos

        generated = (generate_protos.OUTPUT / "snakepit_bridge_pb2.py", generate_protos.EVENT_TABLE)
        if generate_protos.SCHEMAS.is_dir():
            generate_protos.generate()
        elif not all(path.exists() for path in generated):
            raise RuntimeError(
                "neither the schemas nor the generated modules are here; build from the repository"
            )
