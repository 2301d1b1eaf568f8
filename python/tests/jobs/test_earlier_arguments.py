"""Jobs and cron jobs that were stored before version 18 keep the earlier checks of their arguments."""

import sys
from typing import Literal

import pytest

from snakepit import Session, errors, tool
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, wait_until

PINNED = "SNAKEPIT_RAFT__MACHINE_VERSION_MAX"
ALWAYS = "* * * * *"
NEXT_RUN_S = 60 + WAIT_S


@tool
def paint(session: Session, name: str, color: Literal["red", "blue"]) -> None:
    session[name] = color


def uses_version_18(cluster, session):
    # A version is in use from the first command that it decides.
    session["written"] = True
    return cluster.status()[0]["machine_version"] >= 18


def test_stored_jobs_keep_their_unchecked_arguments():
    environment = {PINNED: "17"}
    with local_cluster(workers=0, environment=environment) as cluster:
        with cluster.connect(timeout_s=WAIT_S) as client:
            session = client.create_session("s")
            old = session.submit("paint", name="old", color="green", pool="late").id
            session.submit("paint", name="old_cron", color="green", pool="late", cron=ALWAYS, job_name="a")
        cluster.kill(1)
        del environment[PINNED]
        cluster.start(1)
        with cluster.connect(timeout_s=WAIT_S) as client:
            session = client.session("s")
            wait_until(lambda: uses_version_18(cluster, session))
            client.put_pool("late", {"adapter": __name__, "python": sys.executable, "size": 1})
            client.job(old).result(WAIT_S)
            with pytest.raises(errors.SnakepitError, match="argument color is none of"):
                session.submit("paint", name="new", color="green").result(WAIT_S)
            cron = session.submit("paint", name="new_cron", color="green", cron=ALWAYS, job_name="b")
            wait_until(lambda: "argument color is none of" in repr(cron.status()), NEXT_RUN_S)
            wait_until(lambda: session.get("old_cron") == "green")
