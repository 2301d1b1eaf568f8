"""Diffs, searches and full audits stay right on a long log."""

from __future__ import annotations

import json
import os
import random
import re
from pathlib import Path
from typing import Any

import pytest

from snakepit import Client
from tests.audit.commands import Cli, get, put_all
from tests.support.real_nodes import local_cluster


def test_a_diff_equals_the_difference_of_two_full_replays(client: Client, cli: Cli) -> None:
    seed = int(os.environ.get("SNAKEPIT_SEED") or random.randrange(2**32))
    print(f"SNAKEPIT_SEED={seed}")
    rng = random.Random(seed)
    first = cli.json("log", "checkpoint")["size"]
    for number in range(80):
        name = rng.choice(["diff-a", "diff-ab", "diff-b", "sealed:diff"])
        is_sealed = name.startswith("sealed:")
        session = client.create_session(name, subject="diff") if is_sealed else client.create_session(name)
        action = rng.randrange(8)
        if action == 0:
            session.delete_session()
        elif action == 1 and "x" in session:
            del session["x"]
        elif action == 2:
            session.submit("sign").result()
        elif action < 6:
            session.extend("list", [f"{number:0500}"] * 20, keep_last=50)
        else:
            put_all(session, {"x": number, "y": number})
    last = cli.json("log", "checkpoint")["size"]

    def state_at(position: int) -> dict[tuple[str, str], Any]:
        state: dict[tuple[str, str], Any] = {}
        for row in cli.json("log", "state", "--at", position):
            session, variable = row.pop("session"), row.pop("variable")
            state[session, ""] = {}
            if variable:
                state[session, variable] = row
        return state

    for _ in range(8):
        moments = [rng.randint(first + 1, last) for _ in range(2)]
        before, after = map(state_at, moments)
        keys = sorted(key for key in before | after if before.get(key) != after.get(key))
        changes = cli.json("log", "diff", *moments)
        found = [(it["session"], it["variable"] or "", it["from"], it["to"]) for it in changes]
        assert found == [(*key, before.get(key), after.get(key)) for key in keys], moments


def test_searches_have_a_budget_and_long_tables_stay_aligned() -> None:
    with local_cluster() as cluster, cluster.connect() as client:
        client.create_session("a-long-name").with_options(principal="rare")["needle"] = 1
        for number in range(21):
            put_all(client.create_session(f"b{number}"), {f"v{it}": 0 for it in range(500)})

        page = get(cluster, "/log?principal=rare")
        assert "the search is not finished" in page
        assert "No events found" not in page
        [position] = re.findall(r'to=(\d+)"[^>]*>Search further', page)
        assert "needle" in get(cluster, f"/log?principal=rare&to={position}")
        assert "needle" in get(cluster, "/log?session=a-long-name")

        lines = Cli(cluster.endpoints[0]).run("log", "state", "--at", "0s").stdout.splitlines()
        assert len(lines) == 2 + 21 * 500
        assert len({len(line) for line in lines}) == 1


def test_a_large_state_spills_to_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with local_cluster() as cluster, cluster.connect() as client:
        cli, value = Cli(cluster.endpoints[0]), "x" * 1_000_000
        sessions = [client.create_session(f"s{number:02}") for number in range(75)]
        for session in sessions:
            session["text"] = value
        # By now, the replay has these rows on the disk.
        for session in sessions[4:]:
            session.delete_session()
        sessions[0]["text"] = "short"

        monkeypatch.setenv("TMPDIR", str(tmp_path))
        os.utime(tmp_path, (0, 0))
        assert "TMPDIR" not in cli.run("log", "verify").stderr
        assert tmp_path.stat().st_mtime > 0
        text = cli.run("log", "state", "--at", "0s", "-o", "json").stdout
        assert [len(row["value"]) for row in json.loads(text)] == [5, *[len(value)] * 3]
        assert not list(tmp_path.iterdir())

        monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
        assert cli.run("log", "verify").stderr.count("set TMPDIR") == 1
