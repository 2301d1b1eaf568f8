"""Open agent workflows pass between the workers of earlier releases and today's."""

import contextlib
import functools
from pathlib import Path
from types import ModuleType

import pytest

from snakepit.errors import Refused
from tests.differential.test_releases import RELEASES, ROOT, TODAY, extract
from tests.jobs.nodes import POOL, Nodes
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until
from tests.workflows.test_patterns import Stage

pytestmark = needs_nodes


class Cluster:
    def __init__(self, nodes, folders):
        self.nodes, self.folders = nodes, folders
        self.folder = folders.mktemp("outside")
        (self.folder / "release_agents.py").write_text(
            Path(__file__).with_name("release_agents.py").read_text()
        )
        self.source = functools.cache(self._source)

    def _source(self, release):
        if release == TODAY:
            return ROOT / "python/src"
        extract(RELEASES[release][0], folder := self.folders.mktemp("release"))
        return folder / "python/src"

    def switch(self, release):
        source, client = self.source(release), self.nodes.client
        env = {"PYTHONPATH": f"{source}:{self.folder}", "FOLDER": str(self.folder)}
        self.nodes.put_pool(POOL, ModuleType("release_agents"), 1, env=env)
        package = str(source / "snakepit/__init__.py")
        wait_until(lambda: len(list(client.workers())) == 1 and client.call("package").value == package)

    def begin(self, name, *failing):
        """A job that waits, because these events fail. They won't fail again."""
        (self.folder / "ledger").write_text("")
        for event in failing:
            (self.folder / event).touch()
        stage = Stage(self.nodes.client)
        job = stage.suspended(stage.submit("run", name=name))
        for event in failing:
            (self.folder / event).unlink()
        return stage, job, self.ledger()

    def ledger(self):
        return [line.split() for line in (self.folder / "ledger").read_text().splitlines()]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield Cluster(Nodes(1, stack, {}), tmp_path_factory)


def resume(cluster, stage, job, before):
    """The state in which a job ends or is blocked, and its events since `before`."""
    stage.session["end"] = True
    job.retry()
    stage.until(lambda: job.status().has_ended or "blocked" in job.status().reason)
    return job.status().state, cluster.ledger()[len(before) :]


@pytest.mark.parametrize("release", ["0.7.0", "0.8.0", "0.9.0"])
def test_steps_that_an_earlier_release_has_begun_keep_their_keys(cluster, release):
    cluster.switch(release)
    delegated, limited = cluster.begin("lead", "pay"), cluster.begin("backed", "first-0")
    cluster.switch(TODAY)
    state, events = resume(cluster, *limited)
    assert (state, events) == ("succeeded", limited[2])

    stage, job, before = delegated
    state, events = resume(cluster, stage, job, cluster.ledger())
    # Its tool was a step, so it finishes as one.
    assert (state, events[:2]) == ("succeeded", before[1:])
    assert [name for name, _ in events[2:]] == ["clerk-1", "lead-1"]


def test_a_worker_of_0_9_replays_a_new_journal_or_blocks_before_any_effect(cluster):
    cluster.switch(TODAY)
    delegated = cluster.begin("lead", "pay")
    exhausted = cluster.begin("backed", "first-0", "spare-0")
    fell_back = cluster.begin("backed", "first-0")
    stopped = cluster.begin("clerk", "clerk-1")
    stopped[1].stop()
    wait_until(lambda: "variable" in stopped[1].status().reason)
    before = cluster.ledger()

    cluster.switch("0.9.0")
    fell_back[0].session["end"] = stopped[0].session["clean"] = True
    assert [stage.ended(job) for stage, job, _ in (fell_back, stopped)] == ["succeeded", "cancelled"]
    for stage, job, _ in (delegated, exhausted):
        assert resume(cluster, stage, job, before) == ("waiting", [])

    cluster.switch(TODAY)
    for stage, job, _ in (delegated, exhausted):
        with contextlib.suppress(Refused):
            job.retry()
        stage.until(lambda job=job: job.status().state == "succeeded")
    assert sorted(name for name, _ in cluster.ledger()[len(before) :]) == [
        "clerk-1",
        "first-0",
        "lead-1",
        "pay",
    ]
