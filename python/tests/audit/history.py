"""Generates a history, and scans it without any of the product's filters."""

from __future__ import annotations

import contextlib
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from snakepit import Client, LocalCluster, LogEvent, Session, ToolError
from tests.api.client import Api
from tests.audit import search_tools
from tests.audit.commands import Cli
from tests.jobs.nodes import pool_of
from tests.support.waiting import wait_until

PRINCIPALS = ("ann", "ann/support", "anna", "web", "web/acme", "web/acme/bob", "web/acme2")
SESSIONS = ("shop", "shop-2", "wallet")
# These need a restore, an outage, a deploy, several nodes, or hours. The unit tests of
# node/evidence/src/filter.rs search a recorded event of every kind.
RARE_KINDS = {
    *("ClusterRestored", "EventRemoved", "OutageEnded", "NodePut", "NodeRemoved"),
    *("WorkerBound", "WorkerUnbound"),
    *("ReleaseStaged", "ReleasePartPut", "RolloutEnded", "ToolsRegistered", "CallKeyHeld"),
    *("SessionTouched", "SessionTtlSet", "SessionExtended"),
    *("ProgramExpired", "ProgramExtended", "ProgramRenewed"),
}


def generate(cluster: LocalCluster, client: Client, choices: random.Random, folder: Path) -> None:
    """Afterwards, one job runs until `folder/done` exists, and nothing else happens."""
    cli = Cli(cluster.endpoints[0])

    def anybody() -> Session:
        return client.session(choices.choice(SESSIONS)).with_options(principal=choices.choice(PRINCIPALS))

    client.create_session("brief", ttl_s=1)
    for name in SESSIONS:
        client.create_session(name)
    client.create_session("sealed:ann", subject="ann").delete_session()
    client.erase_subject("ann")
    cli.add_user("gone")
    cli.run("user", "rm", "gone")
    client.put_pool("full", pool_of(search_tools, 1) | {"journal": "full"})
    wait_until(lambda: any(worker.pool == "full" for worker in client.workers()))
    list(client.stream("words", anybody(), pool="full"))
    client.control_workers("restart", pool="full")
    client.remove_pool("full")
    client.pause_jobs()
    client.resume_jobs()
    _change_variables(anybody())

    for number, principal in enumerate(choices.sample(PRINCIPALS, len(PRINCIPALS))):
        session = anybody().with_options(principal=principal)
        session[choices.choice(("credit", "credit2"))] = number
        client.call(choices.choice(("echo", "charge")), session, pool="default")
        with contextlib.suppress(ToolError):
            client.call("fail", session, pool="default")
        session.submit("echo", job_name=f"later-{number}", delay_s=3600)
        with contextlib.suppress(ToolError):
            tool = choices.choice(("ship", "fail"))
            session.submit(tool, job_name=f"order-{number}", retries=0, pool="default").result()

    acme = client.session("shop").with_options(principal="web/acme")
    acme.submit("ship", job_name="delayed", delay_s=0.2).result()
    acme.submit("echo", job_name="cancelled", delay_s=3600).cancel()
    retried = acme.submit("fail", job_name="retried", retries=0)
    wait_until(lambda: retried.status().state == "failed")
    cli.run("job", "retry", retried.id, "--force", "--principal", "operator")
    wait_until(lambda: retried.status().state == "failed")
    answered, asking = (acme.submit("approve", job_name=name) for name in ("answered", "asking"))
    wait_until(lambda: answered.status().questions and asking.status().questions)
    cli.run("job", "answer", answered.id, answered.status().questions[0].id, "true", "--principal", "anna")
    answered.result()
    stopped = acme.submit("hold", job_name="stopped", path=str(folder / "stopped"))
    wait_until(lambda: stopped.status().state == "running")
    stopped.stop()
    (folder / "stopped").touch()
    wait_until(lambda: stopped.status().ended_at)

    cli.run("log", "archive", "--through", 5)
    cli.run("backup", folder / "backup")
    held = acme.submit("hold", job_name="held", path=str(folder / "done"), timeout_s=3600)
    wait_until(lambda: held.status().state == "running")
    wait_until(lambda: list(client.log(events=["SessionExpired"])))
    wait_until(lambda: sum(call.outcome == "raised" and not call.is_attempt for call in calls(client)) == 7)


def _change_variables(session: Session) -> None:
    session["a"] = session["b"] = 1
    session["a"] = 2
    session.rollback("a", 1)
    session.depend("a", "b")
    session.undepend("a", "b")
    with session.optimize("a"):
        pass
    session.set_access("b", {"read": {"principals": ["*"]}})
    session.delete("a")
    session.append("notes", 1)
    session.append("notes", 2)
    session.programs.put("model", {})
    session.programs.delete("model")


def send_with_keys(cluster: LocalCluster, client: Client) -> None:
    """Send one request of each kind with the key `SENDER-KIND`, in the session of that name."""
    local = Api.of(cluster)
    web = local.as_user(cluster, "web")
    senders = {
        "local": local,
        "claimed": local.having(x_snakepit_principal="ann/support"),
        "token": web,
        "customer": web.having(x_snakepit_principal="acme/bob"),
    }
    for sender, api in senders.items():
        for kind, line, body, query in (
            ("write", "PUT variable", {"value": 40}, {"name": "paid"}),
            ("call", "POST call", {}, {"tool": "echo"}),
            ("atomic", "POST call", {}, {"tool": "charge"}),
            ("submit", "POST submit", {}, {"tool": "echo", "name": "named", "delay_ms": 3_600_000}),
            ("serial", "POST call", {}, {"tool": "ship"}),
        ):
            key = client.create_session(f"{sender}-{kind}").id
            api.having(idempotency_key=key)(line, body, session=key, **query)


def is_below(user: str, principal: str) -> bool:
    return principal.split("/")[: user.count("/") + 1] == user.split("/")


def facts(event: LogEvent, log: list[LogEvent]) -> list[dict[str, set[Any]]]:
    """The values by which each filter finds an event. A batch has one such map for each of its calls."""
    change, cause = event.change, event.cause
    common: dict[str, set[Any]] = {"event": {event.kind}, "node": {cause.node}, "variable": set()}
    if event.kind == "CallsRecorded":
        return [
            common
            | {name: {call.get(name)} for name in ("principal", "tool", "worker", "code")}
            | {"session": {call.get("session_id")}, "call": {call["call_id"]}}
            | {"request": {call.get("request_id"), cause.request_id}}
            for call in change["calls"]
        ]
    if event.kind.startswith(("Variable", "List", "Dependency", "Optimization")):
        common["variable"] = {change.get(name) for name in ("name", "from", "to")}
    is_call = event.kind.startswith("Call")
    is_call |= event.kind in ("JobSubmitted", "JobStarted", "JobPostponed", "JobEnded")
    call = change if is_call else {}
    has_submit = event.kind.startswith("Job") and "submitted" in change
    submit = log[int(change["submitted"]) - 1].change if has_submit else {}
    own = {
        "session": {event.session_id, call.get("of_session")},
        "principal": {cause.principal},
        "tool": {cause.tool, call.get("tool"), submit.get("tool")},
        "worker": {cause.worker, call.get("worker")},
        "code": {cause.code, call.get("code")},
        "call": {cause.call_id, call.get("call_id")},
        "request": {cause.request_id},
    }
    return [common | own]


@dataclass
class Call:
    id: str
    tool: str
    session: str
    principal: str
    outcome: str
    event: LogEvent

    @property
    def is_attempt(self) -> bool:
        return self.id.startswith("job:")


def calls(client: Client) -> list[Call]:
    """All calls that have ended, and the attempts that are running, in the order of the log."""
    found: dict[str, Call] = {}
    for event in client.log():
        change, principal = event.change, event.cause.principal
        rows = []
        if event.kind == "CallsRecorded":
            rows = [(it, it.get("session_id", ""), it["principal"], it["outcome"]) for it in change["calls"]]
        elif event.kind == "CallEnded":
            rows = [(change, change.get("of_session", ""), principal, change["outcome"])]
        elif event.kind == "JobStarted":
            submitter = next(iter(client.log(start=int(change["submitted"]), limit=1))).cause.principal
            rows = [(change, event.session_id, submitter, "running")]
        elif change.get("why") == "returned":
            del found[change["call_id"]]
        elif event.kind in ("JobEnded", "JobPostponed") and "call_position" not in change:
            rows = [(change, event.session_id, "", change["call_outcome"])] if "call_id" in change else []
        for call, session, who, outcome in rows:
            found.pop(call["call_id"], None)
            found[call["call_id"]] = Call(call["call_id"], call["tool"], session, who, outcome, event)
    return list(found.values())
