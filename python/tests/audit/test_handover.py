"""An outsider verifies files against the checkpoints that they have collected."""

from __future__ import annotations

import base64
import shutil
from pathlib import Path

import pytest

from snakepit import Client
from snakepit.verify import _arguments
from tests.audit.commands import Cli


@pytest.fixture(scope="module")
def originals(client: Client, cli: Cli, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("handover")
    session = client.create_session("handover")
    for name in ("monday", "tuesday"):
        cli.run("log", "checkpoint", "--out", folder / name)
        session[name] = 1
    saved = [f"--checkpoint={folder / name}" for name in ("monday", "tuesday")]
    cli.run("log", "export", "-s", session.id, "--out", folder / "receipt", *saved)
    [first] = client.log(session=session.id, limit=1)
    cli.run("log", "export", "--from", first.position, "--out", folder / "export")
    return folder


@pytest.fixture(autouse=True)
def copies(originals: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shutil.copytree(originals, tmp_path / "copies"))


@pytest.mark.parametrize("option", ["--checkpoint", "--old-checkpoint"])
@pytest.mark.parametrize("file", ["receipt", "export"])
def test_every_checkpoint_is_compared(file: str, option: str, capsys: pytest.CaptureFixture[str]) -> None:
    command = [file, option, "monday", option, "tuesday"]
    assert _arguments.main(command) == 0
    lines = Path("monday").read_bytes().split(b"\n")
    lines[2] = base64.b64encode(bytes(32))
    Path("monday").write_bytes(b"\n".join(lines))
    assert _arguments.main(command) == 1
    assert "checkpoint monday" in capsys.readouterr().err


@pytest.mark.parametrize("converted", ["receipt", "export", "export.manifest.json"])
def test_converted_line_endings_are_named(converted: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path(converted).write_bytes(Path(converted).read_bytes().replace(b"\n", b"\r\n"))
    file = "receipt" if converted == "receipt" else "export"
    assert _arguments.main([file, "--checkpoint", "monday"]) == 1
    assert "CRLF" in capsys.readouterr().err
