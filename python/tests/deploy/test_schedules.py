"""Declared schedules on real nodes. The tests in `node/schedule` cover each rule."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import time
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from snakepit import connect, testing
from snakepit._local import _ports
from tests.deploy.open_jobs import project
from tests.deploy.projects import Deployer, fails, read_until, succeeds
from tests.deploy.test_deploy import running
from tests.support.clock import Clock
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

SESSION = "schedules:app"
PAYROLL = """
@step
def pay(name: str) -> None:
    if (FOLDER / f"reject-{name}").exists():
        raise ConnectionError("the bank is down")
    effect(f"{current_job().id} {name}")

@workflow
def run_payroll() -> None:
    for name in ("ann", "bob", "cy"):
        pay(name)

@tool
def greet(name: str) -> None: ...

@tool
def report(session: Session, pages: int = 1) -> None:
    session.submit("greet", name="ann")

@workflow
def linger(session: Session) -> None:
    session.wait_for("go", timeout_s=3600)
"""
EVERY_MINUTE, RARELY = "* * * * *", "0 0 29 2 *"


def release(code: str = PAYROLL, **schedules: tuple[str, str]) -> dict[str, str | bytes]:
    files = project(code)
    lines = [f'{name} = {{ tool = "{tool}", cron = "{cron}" }}' for name, (tool, cron) in schedules.items()]
    files["pyproject.toml"] = "\n".join([str(files["pyproject.toml"]), "[tool.snakepit.schedules]", *lines])
    return files


def shown(deployer: Deployer) -> dict[str, Any]:
    return {it["name"]: it for it in deployer.ask("pool", "show", "app")["schedules"]}


def changes(result: dict[str, Any]) -> dict[str, str]:
    return {it["name"]: it["change"] for it in result["schedule_changes"]}


def doctor(deployer: Deployer) -> str:
    return deployer.start("doctor").communicate(timeout=WAIT_S)[0]


def console_page(deployer: Deployer) -> str:
    with deployer.start("console", "--no-open") as console:
        try:
            url = json.loads(console.stdout.readline())["url"]
            return urllib.request.urlopen(f"{url}schedules").read().decode()
        finally:
            console.terminate()


@pytest.fixture
def deployer(tmp_path: Path) -> Deployer:
    return Deployer(tmp_path)


@pytest.fixture
def clock(deployer: Deployer) -> Clock:
    clock = Clock(deployer.folder)
    deployer.node_environment |= clock.environment
    return clock


def test_a_failed_payroll_resumes_after_a_rename_and_a_copy_fires_nothing(
    deployer: Deployer, clock: Clock, tmp_path: Path
) -> None:
    def paid(job_id: str) -> list[str]:
        lines = (tmp_path / "holds/effects").read_text().splitlines()
        return [line.split()[1] for line in lines if line.startswith(job_id)]

    rejection, backup = tmp_path / "holds/reject-bob", str(tmp_path / "backup")
    rejection.touch()
    with running(deployer, 3) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        deployer.deploy(release(payroll=("run_payroll", EVERY_MINUTE)))
        wait_until(lambda: shown(deployer)["payroll"]["state"] == "active")
        deployer.ask("backup", backup)
        cluster.kill(leader := cluster.leader())
        cluster.start(leader)
        session = client.session(SESSION)
        clock.skip_to_next_minute(cluster)
        wait_until(lambda: list(session.jobs(state="failed")))
        session["payroll.paused"] = True
        wait_until(lambda: shown(deployer)["payroll"]["last_state"] == "failed")
        run = client.job(shown(deployer)["payroll"]["last_job"])
        assert run.id == f"payroll-{run.status().due_at:%Y%m%dT%H%M}@{SESSION}"
        assert (run.status().principal, paid(run.id)) == ("schedule:app", ["ann"])

        due_at = run.status().due_at
        renamed = PAYROLL.replace("run_payroll", "pay_everybody")
        deploy = deployer.begin(release(renamed, payroll=("pay_everybody", EVERY_MINUTE)))
        read_until(deploy, 'schedule payroll changed: pay_everybody at "* * * * *", still paused')
        succeeds(deploy)
        rejection.unlink()
        deployer.ask("job", "retry", run.id)
        run.result(timeout_s=WAIT_S)
        assert paid(run.id) == ["ann", "bob", "cy"]
        assert run.status().due_at == due_at
        wait_until(lambda: shown(deployer)["payroll"]["last_state"] == "succeeded")
        page = console_page(deployer)
        assert run.id.partition("@")[0] in page
        assert f"snakepit var set payroll.paused false --session {SESSION}" in page

    with contextlib.ExitStack() as stack:
        port, folder = _ports.reserve_base(1, stack), ["--dir", str(tmp_path / "copy")]
        deployer.endpoints = []
        stack.callback(lambda: deployer.start("cluster", "down", *folder).communicate())
        options = ["--from", backup, "--base-port", str(port), "--nodes", "1", "--workers", "1", "--detach"]
        up = deployer.start("cluster", "up", *folder, *options)
        read_until(up, "may have run the 1 schedule")
        succeeds(up)
        deployer.endpoints = [f"127.0.0.1:{port}"]
        client = stack.enter_context(connect(deployer.endpoints, timeout_s=WAIT_S))
        session = client.session(SESSION)
        # The backup has a run if a minute began during the deploy.
        client.cancel_jobs(state="open")
        restored = {job.id for job in session.jobs()}
        wait_until(lambda: "is due, and runs as soon as jobs are resumed" in doctor(deployer))
        assert {job.id for job in session.jobs()} == restored
        client.resume_jobs()
        wait_until(lambda: list(session.jobs(state="succeeded")))


def test_runs_need_no_user_and_doctor_names_those_that_fail_or_delay(
    deployer: Deployer, clock: Clock, tmp_path: Path
) -> None:
    key = str(tmp_path / "node.key")
    snakepit("cluster", "keygen", key)
    deployer.node_environment["SNAKEPIT_NODE__KEY"] = key
    (tmp_path / "holds/reject-ann").touch()
    with running(deployer, 1) as cluster, cluster.connect() as client:

        def user(*words: str) -> str:
            return snakepit("user", *words, "--endpoints", cluster.endpoints[0]).strip()

        deployer.endpoints = [user("add", "ci", "--role", "deployer")]
        deployer.deploy(release(linger=("linger", RARELY)))
        client.session(SESSION)["go"] = "an earlier run's signal"
        deployer.deploy(
            release(**{tool: (tool, EVERY_MINUTE) for tool in ("report", "linger", "run_payroll")})
        )
        user("rm", "ci")
        deployer.endpoints = [user("add", "web", "--role", "client", "--sessions", "web-*")]
        assert shown(deployer)["report"]["state"] == "unknown"
        assert SESSION in fails(deployer.start("var", "set", "report.paused", "true", "--session", SESSION))
        assert "do not allow" in fails(deployer.start("pool", "set", "app", "schedules.report="))

        deployer.endpoints = cluster.endpoints
        session = client.session(SESSION)
        for runs in (1, 2):
            clock.skip_to_next_minute(cluster)
            wait_until(lambda n=runs: len(list(session.jobs(tool="greet", state="succeeded"))) >= n)
        [open_run] = session.jobs(tool="linger")
        assert f"is delayed by its run {open_run.id}" in doctor(deployer)
        wait_until(lambda: "schedule run_payroll of app has failed" in doctor(deployer))
        assert open_run.id in fails(deployer.begin(release(PAYROLL.replace("linger", "stay"))))


def test_the_hint_for_a_manual_run_keeps_it_from_an_earlier_signal(deployer: Deployer) -> None:
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(release(linger=("linger", RARELY)))
        command = [os.environ["SNAKEPIT_BIN"], "pool", "show", "app", "--endpoints", cluster.endpoints[0]]
        hints = subprocess.run(command, capture_output=True, text=True, check=True).stderr
        precaution, submit = hints.partition("to run it now, ")[2].split("; then: snakepit ")
        assert precaution.startswith("first let open runs end and delete any variable that it waits for")
        assert precaution in console_page(deployer).replace("&#39;", "'")
        session = client.session(SESSION)
        for _ in range(2):
            deployer.ask(*submit.split())
            wait_until(lambda: "waits for" in next(session.jobs(state="open")).reason)
            session["go"] = True
            wait_until(lambda: not list(session.jobs(state="open")))
            del session["go"]


def test_deploys_and_rollbacks_check_and_print_their_schedules(deployer: Deployer) -> None:
    with running(deployer, 1) as cluster, cluster.connect() as client:
        first = release(a=("report", RARELY), b=("report", RARELY), c=("report", RARELY))
        client.create_session(SESSION)
        assert "an ordinary session has this id" in fails(deployer.begin(first))
        deployer.ask("session", "rm", SESSION)
        result = succeeds(deployer.begin(first))
        assert changes(result) == dict.fromkeys("abc", "added")
        assert time.gmtime(result["schedule_changes"][0]["next_run_ms"] / 1000)[1:5] == (2, 29, 0, 0)
        deployer.ask("var", "set", "a.paused", "true", "--session", SESSION)

        for tool, cron, problem in [
            ("missing", RARELY, "which the pool doesn't have"),
            ("greet", RARELY, "needs one for name"),
            ("report", "61 * * * *", "the minute is 61"),
        ]:
            assert problem in fails(deployer.start("deploy", str(deployer.write(release(d=(tool, cron))))))
            setting = f'schedules.d={{tool="{tool}", cron="{cron}"}}'
            assert problem in fails(deployer.start("pool", "set", "app", setting))
        assert "strict affinity" in fails(deployer.start("pool", "set", "app", "affinity=strict_queue"))

        second = release(a=("report", RARELY), b=("linger", RARELY), d=("report", RARELY))
        dry_run = deployer.start("deploy", str(deployer.write(second)), "--dry-run")
        read_until(dry_run, "schedule c removed")
        succeeds(dry_run)
        assert changes(succeeds(deployer.begin(second))) == {"b": "changed", "c": "removed", "d": "added"}
        assert changes(deployer.ask("release", "rollback")) == {"b": "changed", "c": "added", "d": "removed"}
        wait_until(lambda: [it["state"] for it in shown(deployer).values()] == ["paused", "active", "active"])
        read_until(removal := deployer.begin(release()), "if you renamed it, pause the new name too")
        assert changes(succeeds(removal)) == dict.fromkeys("abc", "removed")
        assert shown(deployer) == {}

        client.create_session("acme").submit("report", job_name="rare", cron=RARELY)
        renamed = release(PAYROLL.replace("report", "summary"))
        assert "cancel the job, deploy, and submit it again" in fails(deployer.begin(renamed))


def test_notes_explain_surprises_and_pass_a_strict_deploy(deployer: Deployer) -> None:
    def notes(process: subprocess.Popen[str]) -> str:
        _, printed = process.communicate(timeout=2 * WAIT_S)
        assert process.returncode == 0, printed
        return printed

    with running(deployer, 1):
        printed = notes(deployer.begin(release(a=("report", "0 8 ? 2 2 Etc/GMT+2")), "--strict"))
        assert re.search(r"next run Tue \d{4}-02-\d\dT08:00-02:00", printed)
        assert "schedule a: Sunday is 0 here" in printed
        assert "schedule a: Etc/GMT+2 is 2 h behind UTC" in printed
        explanation = "a.paused is 0, and any value but false pauses a schedule"
        assert explanation in notes(deployer.start("var", "set", "a.paused", "0", "--session", SESSION))
        assert explanation in doctor(deployer)


def test_a_full_session_stops_only_a_new_schedule_and_a_rename_names_the_open_run(
    deployer: Deployer, clock: Clock
) -> None:
    deployer.node_environment["SNAKEPIT_LIMITS__VARIABLES_PER_SESSION_MAX"] = "5"
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(release(a=("linger", RARELY)))
        wait_until(lambda: shown(deployer)["a"]["state"] == "active")
        session = client.session(SESSION)
        for number in range(3):
            session[f"left-{number}"] = True
        deployer.deploy(release(a=("linger", EVERY_MINUTE), new=("report", RARELY)))
        wait_until(lambda: "5 of 5 variables in the session of a pool's schedules" in doctor(deployer))
        assert "schedule new of app doesn't advance" in doctor(deployer)
        clock.skip_to_next_minute(cluster)
        wait_until(lambda: shown(deployer)["a"]["last_job"])

        run = shown(deployer)["a"]["last_job"]
        renamed = deployer.begin(release(b=("linger", RARELY)))
        read_until(renamed, f"schedule a: its run {run} is still open")
        succeeds(renamed)
        del session["left-0"]
        wait_until(lambda: shown(deployer)["b"]["state"] == "active")


@pytest.mark.filterwarnings("error")
def test_schedules_do_not_fire_in_tests(deployer: Deployer) -> None:
    folder = deployer.write(
        {
            "pyproject.toml": '[project]\nname = "app"\n[tool.snakepit]\nadapter = "scheduled_tools"\n'
            'schedules.a = { tool = "one", cron = "* * * * *" }',
            "scheduled_tools.py": "from snakepit import tool\n@tool\ndef one() -> int:\n    return 1",
        }
    )
    with testing.connect(project=folder) as client:
        assert client.submit("one").result() == 1
    with local_cluster(project=folder, workers=1) as cluster:
        deployer.endpoints = cluster.endpoints
        assert shown(deployer)["a"]["state"] == "dev"
