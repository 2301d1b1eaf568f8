"""Audits leave room for a node whose data shares a disk with their temporary files."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.audit.commands import Cli
from tests.support.real_nodes import local_cluster


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "disk"
    path.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=48m", "tmpfs", path], check=False).returncode:
        pytest.skip("only root can mount a small filesystem")
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


def test_no_audit_fills_the_disk(small_disk: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with local_cluster() as cluster, cluster.connect() as client:
        cli = Cli(cluster.endpoints[0])
        for number in range(75):
            client.create_session(f"s{number}")["data"] = os.urandom(1_000_000)
            # A debug build exports slowly, and this already needs over half of the disk.
            if number == 26:
                cli.run("log", "export", "--form", "parquet", "--out", tmp_path / "table")

        monkeypatch.setenv("TMPDIR", str(small_disk))
        note = cli.run("log", "verify").stderr
        assert f"continues in memory, because it cannot write temporary files: {small_disk} has only" in note
        # This command can't use memory instead.
        error = cli.run("log", "verify", tmp_path / "table", code=1).stderr
        assert "would leave less than 24 MiB free" in error
        assert "set TMPDIR" in error
        assert not list(small_disk.iterdir())
