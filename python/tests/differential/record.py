"""Records open jobs whose steps the Python packages of earlier releases have stored.

Usage, in the folder `python`: SNAKEPIT_BIN=PROGRAM python -m tests.differential.record

Today's nodes refuse most of these packages as workers, so PROGRAM must be that of 0.10.0. Record again to add
a release, or if an update of `openai` changes the fields of `ChatCompletionMessage`, which are part of a key.
Tracebacks name the files of Python and its packages, so use a virtual environment at a neutral path.
"""

import contextlib
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from types import ModuleType

from snakepit import Job, Session
from tests.differential.table_programs import DECADES_S, MISREAD
from tests.jobs.nodes import POOL, Nodes, state_at_end
from tests.support.waiting import wait_until

HERE = Path(__file__).parent
RECORDING = HERE / "open-jobs.tar.xz"
COMMITS = {
    "0.4.0": "891b3840",
    "0.5.0": "d647112f",
    "0.6.0": "07025ba7",
    "0.7.0": "3cf75694",
    "0.8.0": "8c924b53",
    "0.9.0": "913a022b",
    "0.10.0": "69dcd21a",
}
TABLE_RELEASES = ("0.9.0", "0.10.0")
# The agents of 0.10.0 are in cluster-tests/earlier/format-10.
AGENT_RELEASES = ("0.7.0", "0.8.0", "0.9.0")


def extract(commit: str, folder: Path) -> None:
    """Unpack the Python package of a commit."""
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "proto", "python"], cwd=HERE.parents[2])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    subprocess.run([sys.executable, folder / "python/generate_protos.py"], check=True)


@contextlib.contextmanager
def serving(nodes: Nodes, programs: str, folder: Path):
    """Run one module with the package in `folder`. Afterwards, its jobs stay as they are."""
    shutil.copy(HERE / f"{programs}.py", folder)
    env = {"PYTHONPATH": f"{folder}/python/src", "FOLDER": str(folder)}
    nodes.put_pool(POOL, ModuleType(programs), 1, env=env, cwd=str(folder))
    yield
    nodes.client.remove_pool(POOL)
    wait_until(lambda: not list(nodes.client.workers()))


def suspended(job: Job) -> Job:
    """The job, once it waits."""
    wait_until(lambda: job.status().reason.startswith("waits for"))
    return job


def failed(job: Job) -> Job:
    """The job, once it has failed."""
    assert state_at_end(job) == "failed"
    return job


def begin_tables(session: Session) -> list[Job]:
    """Returns the failed jobs."""
    suspended(session.submit("workflow_with_argument", job_name="workflow-misread", users=MISREAD))
    suspended(session.submit("workflow_with_argument", job_name="workflow-right", users={"user": [7, None]}))
    suspended(session.submit("workflow_with_result", job_name="workflow-result"))
    return [
        failed(session.submit("job_with_argument", job_name="job-misread", users=MISREAD)),
        failed(session.submit("job_with_result", job_name="job-result")),
    ]


def begin_agents(session: Session, folder: Path) -> None:
    """Each job's events so far go into the variable of its name."""
    for name, failing_event in (("lead", "pay"), ("backed", "first-0")):
        (folder / failing_event).touch()
        job = suspended(session.submit("run", job_name=name, name=name))
        session[name] = (folder / job.id).read_text().splitlines()


def main() -> None:
    """Write `RECORDING`."""
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="snakepit-")))
        nodes = Nodes(1, stack, {"SNAKEPIT_NODE__DETECT_HARDWARE": "false", "SNAKEPIT_PRINCIPAL": "admin"})

        def session(name: str) -> Session:
            return nodes.client.create_session(name, ttl_s=DECADES_S)

        jobs = []
        for release, commit in COMMITS.items():
            extract(commit, folder := work / release)
            with serving(nodes, "step_programs", folder):
                jobs.append(failed(session(f"steps-{release}").submit("across_upgrade", job_name="job")))
            if release in TABLE_RELEASES:
                with serving(nodes, "table_programs", folder):
                    jobs += begin_tables(session(f"tables-{release}"))
            if release in AGENT_RELEASES:
                with serving(nodes, "agent_programs", folder):
                    begin_agents(session(f"agents-{release}"), folder)
        # Unlike failed jobs, open ones never expire.
        nodes.client.pause_jobs()
        for job in jobs:
            job.retry(skip_risky=False)
        nodes.command("backup", str(work / "backup"))
        with tarfile.open(RECORDING, "w:xz") as archive:
            archive.add(work / "backup", "backup")


if __name__ == "__main__":
    main()
