"""No step that an earlier release has stored runs again. `record.py` has made the open jobs."""

import contextlib
import tarfile
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from snakepit import Client, __version__, connect
from snakepit.errors import Refused
from tests.differential.record import AGENT_RELEASES, COMMITS, HERE, RECORDING, TABLE_RELEASES
from tests.differential.table_programs import ID, MISREAD
from tests.jobs.nodes import pool_of, state_at_end
from tests.support.backups import restored
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

ROUNDED = str(int(float(ID)))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("restored")


@pytest.fixture(scope="module")
def client(folder: Path) -> Iterator[Client]:
    """A cluster that continues all recorded jobs with today's package."""
    with tarfile.open(RECORDING) as archive:
        archive.extractall(folder, filter="data")
    with restored(folder / "backup", folder, {}) as endpoint, connect(endpoint, timeout_s=WAIT_S) as client:
        settings = {"cwd": str(HERE), "env": {"FOLDER": str(folder)}}
        for programs in ("step_programs", "table_programs", "agent_programs"):
            client.put_pool(programs, pool_of(ModuleType(programs), 1) | settings)
        for name in (*(f"steps-{it}" for it in COMMITS), *(f"tables-{it}" for it in TABLE_RELEASES)):
            client.session(name)["go"] = True
        wait_until(lambda: [worker.state for worker in client.workers()] == ["ready"] * 3)
        client.resume_jobs()
        yield client


@pytest.mark.parametrize("release", COMMITS)
def test_stored_steps_are_replayed_after_an_upgrade(client: Client, release: str) -> None:
    assert client.job(f"job@steps-{release}").result(WAIT_S) == [release] * 5


@pytest.mark.parametrize("release", TABLE_RELEASES)
def test_open_jobs_keep_the_tables_that_their_steps_returned(client: Client, release: str) -> None:
    session = client.session(f"tables-{release}")
    for job in map(session.job, ("job-result", "workflow-result")):
        assert job.result(WAIT_S) == [ROUNDED, release]


@pytest.mark.parametrize(
    ("release", "name", "user"),
    [
        ("0.9.0", "workflow-right", 7),
        ("0.10.0", "workflow-right", 7),
        ("0.10.0", "workflow-misread", ID),
        ("0.10.0", "job-misread", ID),
    ],
)
def test_arguments_that_were_read_exactly_stay_exact(
    client: Client, release: str, name: str, user: int
) -> None:
    job = client.job(f"{name}@tables-{release}")
    assert (job.result(WAIT_S), job.status().reason) == ([str(user), release], "")


def test_a_job_keeps_the_misread_table_of_its_stored_steps(client: Client) -> None:
    job = client.job("job-misread@tables-0.9.0")
    assert job.result(WAIT_S) == [ROUNDED, "0.9.0"]
    assert "warning: a table in" in job.status().reason
    assert "column 'user'" in job.status().reason


def test_a_workflow_blocks_on_a_step_for_a_misread_table(client: Client) -> None:
    job = client.job("workflow-misread@tables-0.9.0")
    wait_until(lambda: "blocked" in job.status().reason)
    assert "now read exactly, which 0.9.0 and earlier didn't do: the column 'user'" in job.status().reason
    assert job.retry(from_step="pay", force=True).result(WAIT_S) == [str(ID), __version__]


def test_a_retry_does_not_take_its_own_steps_for_those_of_a_misread_table(client: Client) -> None:
    session = client.create_session("new")
    job = session.submit("job_with_argument", users=MISREAD)
    assert state_at_end(job) == "failed"
    session["go"] = True
    assert (job.retry(force=True).result(WAIT_S), job.status().reason) == ([str(ID), __version__], "")


@pytest.mark.parametrize("release", AGENT_RELEASES)
def test_unfinished_steps_of_agents_keep_their_keys(client: Client, folder: Path, release: str) -> None:
    session = client.session(f"agents-{release}")

    def new_events(name: str) -> list[str]:
        job = session.job(name)
        # This ends its backoff, unless that has passed since the recording.
        with contextlib.suppress(Refused):
            job.retry()
        job.result(WAIT_S)
        return (folder / job.id).read_text().splitlines()

    assert new_events("backed") == session["backed"]
    events = new_events("lead")
    # Its tool was a step, so it finishes as one.
    assert events[:2] == session["lead"][1:]
    assert [event.split()[0] for event in events[2:]] == ["clerk-1", "lead-1"]
