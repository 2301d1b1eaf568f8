"""`log tail --cursor` loses no event, wherever its previous run stopped."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from snakepit import Client
from tests.audit.commands import Cli, put_all
from tests.support.waiting import WAIT_S, wait_until


def test_half_a_line_does_not_swallow_the_next_event(client: Client, cli: Cli, tmp_path: Path) -> None:
    put_all(client.create_session("torn"), {"a": 1, "b": 2})
    command = cli.words("log", "tail", "--cursor", tmp_path / "cursor", "--limit", 1)
    with (tmp_path / "events").open("ab", buffering=0) as output:
        for leftover in (b"", b"", b'{"posi'):
            output.write(leftover)
            subprocess.run(command, stdout=output, check=True, timeout=WAIT_S)
    lines = (tmp_path / "events").read_bytes().splitlines()
    assert lines.pop(2) == b'{"posi'
    assert [json.loads(line)["position"] for line in lines] == [1, 2, 3]


def test_since_counts_from_a_run_that_printed_nothing(client: Client, cli: Cli, tmp_path: Path) -> None:
    cursor = tmp_path / "cursor"
    words = ("log", "tail", "--cursor", cursor, "--since", "0s", "--variable", "rare", "--limit", 1)
    with subprocess.Popen(cli.words(*words)) as tail:
        try:
            wait_until(cursor.exists)
        finally:
            tail.kill()
    client.create_session("quiet")["rare"] = "while stopped"
    [event] = cli.lines(*words)
    assert event["change"]["value"] == "while stopped"
