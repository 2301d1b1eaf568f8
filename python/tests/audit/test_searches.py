"""Compares each filter and default of the CLI, the console, HTTP and Python with a plain scan of a history.

The tables at the top list them. A search that leaves out what its user may expect must say so.
"""

from __future__ import annotations

import html
import os
import random
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import parse_qs, urlencode

import pytest

from snakepit import Client, JobStatus, LocalCluster, LogEvent, errors
from snakepit._client._ops.log import _KINDS
from tests.api.client import Api
from tests.audit import history, search_tools
from tests.audit.commands import Cli, get
from tests.audit.history import is_below
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

# For each option of `log replay`, `tail` and `export`: its name in the console, in HTTP and in Python.
# `--idempotency-key` has a test of its own, and so have `--from`, `--to` and `--limit`.
LOG_FILTERS = {
    "session": ("session", "session", "session"),
    "event": ("event", "event", "events"),
    "variable": ("variable", "variable", "variable"),
    "user": ("user", "user", "user"),
    "principal": ("principal", "principal", "principal"),
    "tool": ("tool", "tool", "tool"),
    "worker": ("worker", None, "worker"),
    "code": ("code", "code", "code"),
    "node": (None, None, "node"),
    "since": ("since", "since", "since"),
    "until": ("until", "until", "until"),
    "call": ("call", "call_id", "call_id"),
    "request": (None, None, "request_id"),
}
# The console has all but `since`. HTTP lists only unfinished calls, by `tool` and `user`.
CALL_FILTERS = ("tool", "outcome", "session", "user", "since")
# Only the CLI has `node`.
JOB_FILTERS = ("state", "tool", "session", "user", "name", "reason", "since", "until", "node")
USERS = ("ann", "an", "anna", "web", "web/acme", "web/acme/bob", "operator")
OPEN = ("waiting", "ready", "running")

Filters = dict[str, Any]


@dataclass
class World:
    cluster: LocalCluster
    client: Client
    cli: Cli
    api: Api
    log: list[LogEvent]
    seed: int

    def cases(self, values: dict[str, list[Any]]) -> list[Filters]:
        """No filter, each value alone, and random pairs."""
        choices = random.Random(self.seed)
        single = [{name: value} for name, some in values.items() for value in some]
        pairs = [choices.choice(single) | {"user": choices.choice(USERS)} for _ in range(15)]
        return [{}, *single, *pairs]

    def times(self) -> list[datetime]:
        return [self.log[len(self.log) * part // 4].time for part in (1, 3)]

    def links(self, path: str, column: str, filters: Filters) -> list[dict[str, str]]:
        """The query of each link in a column of a console page."""
        page = get(self.cluster, f"{path}?{urlencode(texts(filters))}")
        found = re.findall(rf'data-label="{column}"><div><a href="[^"?]*\?([^"]*)"', page)
        return [{name: it[0] for name, it in parse_qs(html.unescape(query)).items()} for query in found]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    seed = int(os.environ.get("SNAKEPIT_SEED") or random.randrange(2**32))
    print(f"SNAKEPIT_SEED={seed}")
    folder = tmp_path_factory.mktemp("searches")
    snakepit("cluster", "keygen", str(folder / "node.key"))
    settings = {"SNAKEPIT_NODE__KEY": str(folder / "node.key")}
    with local_cluster(adapter=search_tools, environment=settings) as cluster, cluster.connect() as client:
        try:
            history.generate(cluster, client, random.Random(seed), folder)
            yield World(cluster, client, Cli(cluster.endpoints[0]), Api.of(cluster), list(client.log()), seed)
        finally:
            (folder / "done").touch()


def texts(filters: Filters) -> dict[str, str]:
    return {name: it.isoformat() if isinstance(it, datetime) else str(it) for name, it in filters.items()}


def options(filters: Filters) -> list[str]:
    return [f"--{name}={value}" for name, value in texts(filters).items()]


def is_in_period(time: datetime, filters: Filters) -> bool:
    return filters.get("since", time) <= time and ("until" not in filters or time < filters["until"])


def scan_log(log: list[LogEvent], filters: Filters) -> list[int]:
    def has(facts: dict[str, set[Any]], name: str, value: Any) -> bool:
        [principal] = facts["principal"]
        if name == "user":
            return is_below(value, principal)
        if name == "principal":
            return fnmatchcase(principal, value)
        return name in ("since", "until") or value in facts[name]

    return [
        event.position
        for event in log
        if is_in_period(event.time, filters)
        and any(all(has(facts, *it) for it in filters.items()) for facts in history.facts(event, log))
    ]


def test_the_tables_have_every_option(world: World) -> None:
    def listed(*command: str) -> set[str]:
        text = world.cli.run(*command, "--help").stdout.partition("Global options:")[0]
        return set(re.findall(r"^ +(?:-\w, )?--([\w-]+)", text, re.MULTILINE)) - {"help", "version", "limit"}

    assert listed("log", "replay") == {*LOG_FILTERS, "idempotency-key", "from", "to", "dir"}
    assert listed("calls") == set(CALL_FILTERS)
    assert listed("job", "ls") == set(JOB_FILTERS)
    assert listed("job", "cancel") == {*JOB_FILTERS, "all", "dry-run"}


def test_the_history_has_all_kinds_but_the_rare_ones(world: World) -> None:
    assert set(_KINDS.values()) - {event.kind for event in world.log} <= history.RARE_KINDS


def test_log_filters(world: World) -> None:
    log, end, choices = world.log, len(world.log), random.Random(world.seed)
    facts = [it for event in log for it in history.facts(event, log)]
    values: dict[str, list[Any]] = {"user": list(USERS), "since": world.times(), "until": world.times()}
    for name in sorted(LOG_FILTERS.keys() - values.keys()):
        found = sorted({value for it in facts for value in it[name] if value})
        values[name] = found if name in ("event", "tool") else choices.sample(found, min(4, len(found)))
    values["principal"] += ["ann*", "web/*"]

    for filters in world.cases(values):
        expected = scan_log(log, filters)
        words = [*options(filters), "--to", end]
        assert [it["position"] for it in world.cli.lines("log", "replay", *words)] == expected, filters
        # Exports and Python have only a session's own events, and so has HTTP by default.
        own = [it for it in expected if filters.get("session") in (None, log[it - 1].session_id)]
        assert [it["position"] for it in world.cli.lines("log", "export", *words)] == own, filters
        if expected:
            tail = world.cli.lines("log", "tail", *options(filters), "--from", 1, "--limit", len(expected))
            assert [it["position"] for it in tail] == expected, filters

        console, http, python = ({LOG_FILTERS[it][n]: filters[it] for it in filters} for n in range(3))
        python |= {"events": [python["events"]]} if "events" in python else {}
        assert [it.position for it in world.client.log(**python, end=end)] == own, filters
        if None not in http:
            for extra, wanted in (
                ({}, own),
                ({"with_calls": "true"}, expected),
                ({"with_calls": "true", "newest_first": "true"}, expected[::-1]),
            ):
                items = world.api.all("events", **texts(http), **extra)
                assert [it["position"] for it in items if it["position"] <= end] == wanted, filters
        if None not in console:
            shown, to = [], end
            while to and (rows := world.links("/log", "Position", console | {"to": to})):
                shown += [int(row["position"]) for row in rows]
                to = shown[-1] - 1
            assert shown == expected[::-1], filters


def test_log_ranges_and_defaults(world: World) -> None:
    def positions(*words: object) -> list[int]:
        return [it["position"] for it in world.cli.lines("log", *words)]

    assert positions("replay", "--to", len(world.log)) == [event.position for event in world.log]
    assert positions("replay", "--from", 3, "--to", 9) == list(range(3, 10))
    first = scan_log(world.log, {"user": "web"})[:3]
    assert positions("replay", "--user", "web", "--limit", 3) == first
    assert [it.position for it in world.client.log(user="web", limit=3)] == first
    assert [it["position"] for it in world.api("GET events", user="web", limit=3)["items"]] == first
    assert world.api("GET events", user="web", after=first[0])["items"][0]["position"] == first[1]
    end = len(list(world.client.log()))
    assert positions("tail", "--limit", 10) == list(range(end - 9, end + 1))


def test_call_filters(world: World) -> None:
    calls = history.calls(world.client)
    values: dict[str, list[Any]] = {"user": list(USERS), "since": world.times()}
    values |= {name: sorted({getattr(it, name) for it in calls}) for name in ("tool", "outcome", "session")}

    def matches(call: history.Call, name: str, value: Any) -> bool:
        if name == "since":
            return call.outcome == "running" or value <= call.event.time
        return is_below(value, call.principal) if name == "user" else getattr(call, name) == value

    for filters in world.cases(values):
        found = [call for call in calls if all(matches(call, *it) for it in filters.items())]
        expected = sorted(call.id for call in found)
        assert sorted(it["call"] for it in world.cli.json("calls", *options(filters))) == expected, filters
        if "since" not in filters:
            assert sorted(it["id"] for it in world.links("/calls", "Call", filters)) == expected, filters
        if filters.keys() <= {"tool", "user"}:
            running = [call.id for call in found if call.outcome == "running"]
            assert [it["call_id"] for it in world.api("GET calls", **filters)["items"]] == running, filters
    newest = [it.id for it in calls if it.outcome != "running" and is_below("ann", it.principal)][::-1]
    assert [it["call"] for it in world.cli.json("calls", "--user", "ann", "--limit", 2)] == newest[:2]


def test_job_filters(world: World) -> None:
    submitters: dict[str, set[str]] = {}
    for event in world.log:
        if event.kind == "JobSubmitted":
            job_id = f"{event.change['name']}@{event.session_id}"
            submitters.setdefault(job_id, set()).add(event.cause.principal)
    jobs = list(world.client.jobs())
    assert {job.id for job in jobs} == submitters.keys()
    assert submitters["retried@shop"] == {"web/acme", "operator"}

    def scan(filters: Filters) -> list[str]:
        def matches(job: JobStatus) -> bool:
            states = {job.state, "open" if job.state in OPEN else "", "asking" * (job.name == "asking")}
            time = job.submitted_at if job.state in OPEN else job.ended_at
            assert time is not None
            return (
                filters.get("state", job.state) in states
                and filters.get("tool", job.tool) == job.tool
                and filters.get("session", job.session_id) == job.session_id
                and ("user" not in filters or any(is_below(filters["user"], it) for it in submitters[job.id]))
                and fnmatchcase(job.name, filters.get("name", "*"))
                and filters.get("reason", "").lower() in job.reason.lower()
                and ("node" not in filters or (job.state, job.node_id) == ("running", filters["node"]))
                and is_in_period(time, filters)
            )

        return sorted(job.id for job in jobs if matches(job))

    values: dict[str, list[Any]] = {
        "state": [*OPEN, "succeeded", "failed", "cancelled", "open", "asking", "blocked"],
        "tool": ["echo", "ship", "fail"],
        "session": list(history.SESSIONS),
        "user": list(USERS),
        "name": ["order-*", "order", "later-?"],
        "reason": ["valueerror"],
        "since": world.times(),
        "until": world.times(),
        "node": [1, 2],
    }
    assert tuple(values) == JOB_FILTERS
    for filters in world.cases(values):
        expected, words = scan(filters), options(filters)
        if filters.get("state") == "asking":
            # The inbox has a row for each question.
            text = world.cli.run("job", "ls", *words).stdout
            assert re.findall(r"\w+@shop", text) == expected, filters
        else:
            assert sorted(it["id"] for it in world.cli.json("job", "ls", *words)) == expected, filters
        if "node" in filters:
            continue
        assert sorted(it["id"] for it in world.api.all("jobs", **texts(filters), limit=5)) == expected
        if filters.get("state") != "asking":
            assert sorted(it.id for it in world.client.jobs(**filters, page_size=5)) == expected, filters
            rows = world.links("/jobs", "Job", filters)
            assert sorted(f"{it['name']}@{it['session']}" for it in rows) == expected, filters
        if filters and "state" not in filters:
            for verb, default in (("cancel", "open"), ("stop", "open"), ("retry", "failed")):
                selected = scan(filters | {"state": default})
                listed = world.cli.json("job", verb, "--all", "--dry-run", *words)
                assert sorted(it["id"] for it in listed) == selected, (verb, filters)
                items = world.api(f"POST jobs/{verb}", **texts(filters), dry_run="true")["items"]
                assert sorted(it["id"] for it in items) == selected, (verb, filters)
                found = getattr(world.client, f"{verb}_jobs")(**filters, dry_run=True)
                found += getattr(found, "skipped", [])
                assert sorted(it.id for it in found) == selected, (verb, filters)
    limited = world.cli.json("job", "ls", "--user", "ann", "--limit", 2)
    assert len({it["id"] for it in limited} & set(scan({"user": "ann"}))) == 2


def test_an_empty_user_does_not_select_everybody(world: World) -> None:
    world.cli.run("job", "cancel", "--all", "--dry-run", "--user", "", code=2)
    world.api.problem(400, "POST jobs/cancel", state="open", user="", dry_run="true")
    with pytest.raises(errors.Invalid, match="is empty"):
        world.client.cancel_jobs(state="open", user="", dry_run=True)


@pytest.mark.parametrize(
    ("note", "with_note", "without"),
    [
        ("--user ann also selects ann/…", "log replay --principal ann", "log replay --principal ann*"),
        ("not a pattern", "log replay --user web/*", "log replay --user web"),
        ("not a pattern", "job ls --user web/", "job ls --user web"),
        ("--event VariableRegistered", "log export --event VariableSet", "log export --event UserPut"),
        ("--event CallsRecorded", "log replay --event CallEnded", "log replay"),
        ("use --idempotency-key", "log replay --request pay-1001", "log replay --call pay-1001"),
        ("leaves out batches", "log export -s shop", "log export"),
        ("last 10 events", "log tail --node 1 --limit 1", "log tail --node 1 --limit 1 --from 1"),
        ("last day's", "calls", "calls --since 1d"),
        ("only the last 2", "calls --limit 2", "calls --limit 0"),
        ("journal is off", "calls --tool none", "calls --tool fail"),
        ("lost and cancelled", "calls --user ann", "calls"),
        ("only the first 2", "job ls --limit 2", "job ls"),
        ("retained", "job ls --since 30d", "job ls --since 30d --state open"),
        ("only failed jobs", "job retry --all --dry-run", "job retry --all --dry-run --state failed"),
        ("use --user", "calls --principal ann", "calls --principal ann --user web"),
        ("use --user", "job ls --principal ann", "job ls"),
        ("use --user", "job ls --principal staff-eve", "job ls --state asking --principal staff-eve"),
        ("use --user", "job stop --all --dry-run --principal ann", "job ls --principal web --name held"),
    ],
)
def test_commands_say_what_they_leave_out(world: World, note: str, with_note: str, without: str) -> None:
    assert note in world.cli.run(*with_note.split()).stderr
    assert note not in world.cli.run(*without.split()).stderr


def test_the_console_says_what_it_leaves_out(world: World) -> None:
    assert "./log?user=ann" in get(world.cluster, "/log?principal=ann")
    assert "left out: VariableRegistered" in get(world.cluster, "/log?event=VariableSet")
    assert "lost and cancelled" in get(world.cluster, "/calls?user=ann")


@pytest.fixture
def fresh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """For tests that add to the log."""
    key = str(tmp_path_factory.mktemp("fresh") / "node.key")
    snakepit("cluster", "keygen", key)
    with local_cluster(adapter=search_tools, workers=1, environment={"SNAKEPIT_NODE__KEY": key}) as cluster:
        yield cluster


def test_a_key_finds_its_request_and_no_other(fresh: LocalCluster) -> None:
    cli, api = Cli(fresh.endpoints[0]), Api.of(fresh)
    effects = {
        "write": {"VariableRegistered"},
        "call": {"CallStarted", "CallEnded"},
        "atomic": {"CallStarted", "VariableRegistered"},
        "submit": {"JobSubmitted"},
        "serial": {"JobSubmitted"},
    }
    with fresh.connect() as client:
        history.send_with_keys(fresh, client)
        keys = [it.session_id for it in client.log(events=["SessionCreated"])]
    assert len(keys) == 20
    for key in keys:
        found = cli.lines("log", "replay", "--idempotency-key", key)
        assert effects[key.split("-")[1]] <= {it["event"] for it in found}, key
        assert {it["change"].get("of_session") or it["session"] for it in found} == {key}
        assert api.all("events", idempotency_key=key) == found
        page = get(fresh, f"/log?idempotency_key={key}")
        assert page.count('data-label="Position"') == len(found)
        assert not cli.lines("log", "replay", "--request", key)
    assert not cli.lines("log", "replay", "--idempotency-key", "token")


def test_a_node_without_a_quorum_does_not_say_that_a_key_is_unused() -> None:
    with local_cluster(nodes=3, quick_elections=True) as cluster:
        cli = Cli(cluster.endpoints[0])
        cli.run("session", "create", "shop")
        assert not cli.lines("log", "replay", "--idempotency-key", "pay-1")
        cluster.kill(2)
        cluster.kill(3)
        words = cli.words("log", "replay", "--idempotency-key", "pay-1", "--timeout", "1s")
        wait_until(lambda: subprocess.run(words, check=False, timeout=WAIT_S).returncode)
        assert cli.lines("log", "replay", "--session", "shop")


def test_principal_warns_before_it_changes_the_jobs_of_others(fresh: LocalCluster) -> None:
    cli = Cli(fresh.endpoints[0])
    web = Cli(cli.add_user("web"))
    cli.run("session", "create", "shop")
    for name in ("acme", "acme2", "other"):
        web.run("job", "submit", "echo", "-s", "shop", "--name", name, "--delay", "1h", "--principal", name)
    assert "--user" not in web.run("job", "ls", "--name", "acme", "--principal", "acme").stderr
    assert cli.json("job", "cancel", "--all", "--user", "web/acme")["changed"] == ["acme@shop"]
    notes = web.run("job", "cancel", "--all", "--principal", "other").stderr
    assert re.search(r"such as web/acme2\nhint: .*--user NAME\ncancelled 2 jobs", notes), notes
