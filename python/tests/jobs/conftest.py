from __future__ import annotations

import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from snakepit import Client, Session
from tests.jobs.nodes import Nodes
from tests.jobs.outside import Outside


@pytest.fixture
def outside(tmp_path: Path) -> Iterator[Outside]:
    outside = Outside(tmp_path)
    yield outside
    outside.open()


@pytest.fixture
def client(nodes: Nodes) -> Client:
    """The client of the file's cluster. All its nodes have their workers, and start jobs."""
    nodes.wait_for_workers()
    nodes.client.resume_jobs()
    return nodes.client


@pytest.fixture
def session(client: Client) -> Session:
    return client.create_session(f"s-{uuid.uuid4().hex[:8]}")
