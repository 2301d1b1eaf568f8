"""Runs the workflows of the guide to sealed sessions."""

from __future__ import annotations

from pathlib import Path

import pytest

from snakepit import LocalCluster, errors
from tests.manual.examples import Block, examples_of
from tests.markers import search
from tests.markers.value_tools import mark
from tests.support.real_nodes import needs_nodes

# What the guide leaves to the reader.
_APPLICATION = """
import contextlib
from pathlib import Path

from snakepit import Session, connect, errors, sleep, step, tool, workflow

OUTBOX = Path({outbox!r})


@tool
def report(session: Session) -> dict:
    return {{"count": len(session["orders"]), "orders": session["orders"]}}


def upload(export: dict) -> None:
    (OUTBOX / "export").write_text(repr(export))


@step
def confirm(subject: str) -> None:
    (OUTBOX / "confirmed").write_text(subject)
"""


@needs_nodes
@examples_of("docs/operations/erase.md", "Stay inside the subject", "py")
def test_reporting_on_subjects_and_forgetting_one(tmp_path: Path, examples: list[Block]) -> None:
    nightly, forget = (block.text for block in examples)
    parts = _APPLICATION.format(outbox=str(tmp_path)), nightly, forget.replace("30 * 86400", "0.1")
    (tmp_path / "shop_tools.py").write_text("\n\n".join(parts))
    (tmp_path / "pyproject.toml").write_text('[project]\nname="shop"\n[tool.snakepit]\nadapter="shop_tools"')
    with LocalCluster(nodes=1, project=tmp_path, workers=1) as local, local.connect() as client:
        for name, count in [("ada", 1), ("bob", 2)]:
            client.create_session(f"sealed:{name}", subject=name)["orders"] = [mark(name)] * count
        office, tenants = client.create_session("office"), ["sealed:ada", "sealed:bob"]
        assert office.submit("nightly", tenants=tenants).result() == 3

        office.submit("forget", session_id="sealed:ada", subject="ada").result()
        assert search.markers((tmp_path / "export").read_bytes()) == {"ada"}
        assert (tmp_path / "confirmed").read_text() == "ada"
        with pytest.raises(errors.Refused, match="erased"):
            client.session("sealed:ada")["orders"]
        assert office.submit("nightly", tenants=tenants).result() == 2
        assert search.in_events(client) == set()
