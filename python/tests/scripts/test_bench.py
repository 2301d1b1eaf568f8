"""Tests that `scripts/bench` finds lost updates, computes its table correctly, and selects what was asked."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import importlib
import os
import re
import socket
import subprocess
import sys
from collections import Counter
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace

import pytest

SCRIPTS = Path(__file__).parents[3] / "scripts"


@pytest.fixture
def bench(monkeypatch):
    monkeypatch.syspath_prepend(SCRIPTS)
    return lambda module: importlib.import_module(f"bench_lib.{module}")


@pytest.fixture
def flags(bench):
    return lambda text: bench("options").read("", text.split())


@pytest.fixture
def results(bench, tmp_path):
    return bench("tables.report").Results(tmp_path, {}, {})


def add(results, system, cell, rate=100, cpu_us=10, **counts):
    result = {"operations_per_s": rate, "latency_us": {"p50": rate, "p99": 10 * rate}, "errors": {}}
    result |= {
        "cpu_us": {"client": cpu_us, "servers": 20, "workers": 30},
        "calls": 5,
        "lost": 0,
        "surplus": 0,
    }
    results.add({"system": system, "round": 1, **cell._asdict(), "result": result | counts})


class Counts:
    """Loses updates if callers share a session."""

    def __init__(self):
        self.counts = Counter()

    async def step(self, op, session, text):
        count = self.counts[session]
        await asyncio.sleep(0)
        self.counts[session] = count + 1

    async def count(self, session):
        return self.counts[session]


@pytest.mark.parametrize(("sessions", "share_lost"), [("a", 0.5), ("ab", 0), ("abcde", 0)])
def test_a_load_counts_lost_updates_also_of_its_warm_up(bench, sessions, share_lost):
    service, window = Counts(), bench("programs.driver").Window("plain", 256, 1000, 1000)
    service.counts.update(7 * sessions)
    window.over = lambda: service.counts.total() >= 100
    load = bench("programs.steps").Load(service, list(sessions), [7] * len(sessions))
    row = asyncio.run(load.run(2, window))
    assert row["calls"] > row["operations"] == 0
    assert min(service.counts.values()) > 7
    assert asyncio.run(load.check()) == {"lost": row["calls"] * share_lost, "surplus": 0}


def test_a_failed_call_may_have_counted_and_a_surplus_hides_no_loss(bench):
    differences, acknowledged = bench("programs.steps").differences, Counter(a=5, b=5)
    assert differences({"a": 5, "b": 6}, acknowledged, Counter(a=1, b=1)) == {"lost": 0, "surplus": 0}
    assert differences({"a": 4, "b": 6}, acknowledged, Counter(a=1)) == {"lost": 1, "surplus": 1}


@pytest.mark.parametrize(
    ("cell", "op", "counts", "is_fault"),
    [
        ("shared", "plain", {"lost": 1}, False),
        ("shared", "plain", {"surplus": 1}, True),
        ("shared", "atomic", {"lost": 1}, True),
        ("many", "plain", {"lost": 1}, True),
        ("one", "plain", {"lost": 1}, True),
        ("one", "atomic", {"calls": 0}, True),
    ],
)
def test_only_plain_tools_in_one_session_may_lose_updates(bench, results, cell, op, counts, is_fault):
    add(results, "snakepit", bench("tables.sessions").cell_of(cell, op), **counts)
    assert bool(bench("tables.sessions").faults(results)) == is_fault


def test_the_table_has_medians_and_compares_within_each_round(bench, flags, results):
    cell_of = bench("tables.sessions").cell_of
    for ours, theirs in [(1000, 500), (9000, 3000), (2000, 4000)]:
        add(results, "snakepit", cell_of("many", "atomic"), ours)
        add(results, "snakepit", cell_of("shared", "atomic"), 1)
        add(results, "restate", cell_of("many", "atomic"), theirs)
    assert bench("tables.sessions").table(results, flags("--cells many").first)[2:4] == [
        "| 64 | 64 | snakepit, atomic | 2,000 | - | 2.0 ms | 20.0 ms | 10 µs | 20 µs | 30 µs | 0 of 15 | 0 |",
        "| 64 | 64 | restate | 3,000 | 2.00 (0.50 to 3.00) | 3.0 ms | 30.0 ms | 10 µs | 20 µs | 30 µs | 0 of 15 | 0 |",  # noqa: E501
    ]


@pytest.mark.parametrize(
    ("text", "rivals", "has_state"),
    [
        ("", ["restate", "ray"], True),
        ("--sessions", ["restate", "ray"], False),
        ("--against restate --ops atomic", ["restate"], False),
        ("--against etcd", None, True),
    ],
)
def test_options_select_their_tables(flags, text, rivals, has_state):
    read = flags(text)
    assert (read.first and list(read.first.against)) == rivals
    assert read.state == has_state
    assert (read.duration, read.warmup) == (10, 2)


def test_an_attempt_that_hangs_does_not_hold_back_the_next_one(bench):
    hanging, failed, refused, acknowledged = attempts = [Future() for _ in range(4)]
    failed.set_exception(OSError())
    refused.set_result(False)
    acknowledged.set_result(True)
    bench("outage").first_success_s(lambda: attempts.pop(0), bool)
    assert not attempts
    assert not hanging.done()


def test_listeners_beyond_loopback_are_found(bench):
    exposed = bench("systems.network").exposed
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        line = subprocess.run(
            ["ss", "-Hlntp", "src", address], capture_output=True, text=True, check=True
        ).stdout
    assert exposed(line, {os.getpid()}) == exposed(line.replace(address, "[::1]:1"), {os.getpid()}) == []
    for other in ("0.0.0.0:1", "*:1", "[::]:1", "[::ffff:192.0.2.1]:1"):
        assert exposed(line.replace(address, other), {os.getpid()}) == [other]
        assert exposed(line.replace(address, other), {0}) == []


def usage_of(*command):
    return subprocess.run([*command, "--help"], capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize("name", ["compare", "flood", "operations", "shared_sessions", "web"])
def test_a_single_benchmark_starts_by_its_name(name):
    usage = usage_of(sys.executable, SCRIPTS / "bench.py", name)
    assert usage.startswith(f"usage: scripts/bench {name} ")


def test_the_help_lists_each_benchmark(bench):
    singles, usage = bench("singles"), usage_of(sys.executable, SCRIPTS / "bench.py")
    modules = {file.stem for file in (SCRIPTS / "bench_lib/singles").glob("[a-z]*.py")}
    assert modules == set(singles.MODULES)
    assert all(f"\n  {name} " in usage for name in singles.SUBJECTS)
    for name in singles.EXAMPLES:
        assert any(SCRIPTS.parent.glob(f"storage/examples/{name}*"))
    assert f"({'|'.join(singles.EXAMPLES)})" in (SCRIPTS / "bench").read_text()


def test_a_job_without_its_own_result_is_lost(bench, flags, results):
    class Queue:
        async def submit(self, number):
            if number == 0:
                raise OSError
            return number

        async def result(self, number):
            seen.append(number)
            if number == 1:
                raise TimeoutError
            return [3 if number == 2 else number, 0]

    seen, window = [], bench("programs.driver").Window("job", 1, 0, 1000)
    window.over = lambda: len(seen) >= 5
    row = asyncio.run(bench("programs.jobs").run(Queue(), 1, window))
    assert (row["calls"], row["operations"], row["lost"]) == (5, 3, 2)
    assert row["errors"] == {"OSError": 1, "TimeoutError": 1}

    cell, table = bench("tables.jobs").RATE, bench("tables.jobs")
    add(results, "snakepit", cell, 1000)
    assert not table.faults(results)
    add(results, "celery", cell, 200, lost=2)
    lines = table.table(results, flags("--jobs --cells many"))
    assert lines[3].startswith("| celery | 200 | 5.00 (5.00 to 5.00) |")
    assert lines[-1] == "**Wrong result: celery, job, round 1: 2 jobs gave no result.**\n"


def test_a_chat_counts_only_complete_streams_and_finds_lost_turns(bench):
    chats = bench("programs.chats")

    class Forgetful(chats.Chats):
        """Stores nothing, and cuts the answers of one session short."""

        async def count(self, session):
            return 0

        async def tokens(self, session, text):
            async for token in chats.model([chats.message("user", text)], "stream"):
                yield "" if session == "cut" else token

    load = bench("programs.steps").Load(Forgetful("stream"), ["whole", "cut"], [0, 0])
    window = bench("programs.driver").Window("stream", chats.MESSAGE_CHARS, 0, 1)
    window.over = iter([False, False, True, True]).__next__
    result = asyncio.run(load.run(2, window))
    assert (result["calls"], result["errors"]) == (1, {"ValueError": 1})
    assert asyncio.run(load.check()) == {"lost": 1, "surplus": 0}


@pytest.mark.parametrize(("turn_s", "callers"), [(1.3, 1), (1.9, 1), (2.1, 1), (5.0, 1), (0.1, 125)])
def test_the_rate_of_chats_does_not_depend_on_waves_or_queues(bench, monkeypatch, turn_s, callers):
    driver, now = bench("programs.driver"), [0.0]
    for module in (driver, bench("programs.steps")):
        monkeypatch.setattr(module, "time", SimpleNamespace(perf_counter=lambda: now[0]))
    window = driver.SteadyWindow(driver.Window("stream", 1, 1, 3))
    server = asyncio.Lock()

    async def step(*_):
        async with server:
            await asyncio.sleep(0)
            now[0] += turn_s

    asyncio.run(bench("programs.steps").Load(SimpleNamespace(step=step), ["a"], [0]).run(callers, window))
    assert window.row(callers)["operations_per_s"] == pytest.approx(1 / turn_s)


@pytest.mark.parametrize("count", [9, 10, 11])
def test_a_job_counts_only_with_the_result_of_ten_steps(bench, count):
    chats = bench("programs.chats")

    class Engine(chats.Chats):
        async def call(self, session, text):
            for _ in range(count):
                text = chats.digest(text)
            assert len(text) == chats.STEP_CHARS
            return text

    with contextlib.nullcontext() if count == 10 else pytest.raises(ValueError, match="differs"):
        asyncio.run(Engine("workflow").step("workflow", "none", "text"))


def test_rivals_share_our_measurements_and_a_failure_costs_only_its_round(bench, monkeypatch, tmp_path):
    chat, measured = bench("singles.chat"), []
    words = "binary --rows steps --callers 1 --rounds 3 --also old=binary,python"
    options = chat.read_flags(argparse.ArgumentParser(), words.split())
    rates = {"snakepit": 6, "restate": 3, "dbos": 2, "old": 1.5}

    def measure(system, number, cell, duration_s):
        measured.append(system.name)
        if (system.name, number) == ("dbos", 0):
            raise SystemExit("error: it broke")
        result = {"operations_per_s": 10**number * rates[system.name], "latency_us": {"p50": 1000}}
        result["cpu_us"] = {"client": 100, "servers": 2000, "workers": 1000}
        if system.name == "snakepit":
            result |= {"counts": Counter(entries=12), "memory_mb": 90}
        return {"round": number + 1, "others_cores": 0, "result": result}

    monkeypatch.setattr(chat, "measure", measure)
    with contextlib.ExitStack() as stack:
        systems = chat.Systems(options, tmp_path, stack)
        for name in rates:
            systems.installed[name] = SimpleNamespace(name=name, start=str, stop=str, pids=list)
        lines = chat.compare(systems, *chat.workloads(options))
    assert measured == [*rates, *reversed(rates), *rates]
    assert [(cells[1], cells[3], cells[5]) for cells in (line.split(" | ") for line in lines[2:7])] == [
        ("snakepit", "restate", "2.00 (2.00 to 2.00) |"),
        ("snakepit", "dbos", "3.00 (3.00 to 3.00) |"),
        ("snakepit", "old", "4.00 (4.00 to 4.00) |"),
        ("old", "restate", "0.50 (0.50 to 0.50) |"),
        ("old", "dbos", "0.75 (0.75 to 0.75) |"),
    ]
    assert "| dbos | 110.0/s, 1.0 ms, 1 at once |" in lines[3]
    assert lines[10].endswith("100 sessions | snakepit | 0.10 | 2.00 | 1.00 | 3.10 | 12.00 | 0.00 | 90 |")
    assert systems.problems == ["dbos, round 1: it broke"]


def test_a_turn_counts_in_the_window_of_its_arrival(bench):
    turns = [(-1, 9.0), (21, 0.5), (1, 0.1), (2, 0.2), (19.9, 2.0)]
    assert bench("singles.arrivals").table(turns, [(25, 3)], 20)[2:] == [
        "| 0 | 3 | 200 | 2000 |  |",
        "| 20 | 1 | 500 | 500 | node 3 at 25 s |",
        "",
        "The worst window's p99 is 4.00 times the best one's (2000 and 500 ms).",
    ]


def documented_operations():
    """The commands, the routes, and the methods of the client and of what it returns."""
    reference = SCRIPTS.parent / "docs/reference"
    commands = re.findall(r"(?m)^snakepit ([a-z -]+) \[OPTIONS\]", (reference / "cli.md").read_text())
    routes = re.findall(
        r"(?m)^(\w+ /v1/\S+) is ", (SCRIPTS.parent / "cluster-tests/interface/http.txt").read_text()
    )
    methods = r"(?m)^#+ Method `?((?:Client|Session|Job|Programs)\.\w+)"
    groups = commands, routes, re.findall(methods, (reference / "python-api.md").read_text())
    assert all(groups)
    return {name for group in groups for name in group}


def test_the_sweep_has_each_documented_operation_or_a_reason(bench):
    sweep, used = bench("singles.sweep"), set()
    for operation in sweep.OPERATIONS.values():
        assert operation.keys() <= {*sweep.INTERFACES, "setup", "until", "linear"}
        calls = re.findall(r"\b(client|session|job|programs)\.(\w+)\(", operation.get("python", ""))
        used |= {f"{receiver.title()}.{method}" for receiver, method in calls}
        used |= {" ".join(operation.get("cli", "").split()[:count]) for count in (1, 2)}
        used.add(
            re.sub(
                r"(/v1/(call|stream|submit))/\w+", r"\1", re.split(r"\?| \{", operation.get("http", ""))[0]
            )
        )
    left_out = {name for names in sweep.LEFT_OUT.values() for name in names}
    assert documented_operations() - used == left_out


def test_the_sweep_finds_growth_beyond_the_answer_and_a_slow_interface(bench):
    sweep = bench("singles.sweep")
    # The CPU time at both sizes, and the growth of the answer.
    measured = {
        ("Read a variable", "python"): (1, 1, 1),
        ("Read a variable", "cli"): (20, 20, 1),
        ("List variables", "python"): (11, 101, 10),
        ("List variables", "cli"): (60, 420, 10),
        ("List a few variables", "python"): (3, 21, 1),
        ("Verify the log", "cli"): (120, 1020, 1),
    }
    small = {key: sweep.Cost(cpu_ms, 0, 100) for key, (cpu_ms, _, _) in measured.items()}
    large = {key: sweep.Cost(cpu_ms, 0, 100 * growth) for key, (_, cpu_ms, growth) in measured.items()}
    assert sorted(sweep.findings(small, large), reverse=True) == [
        (300, "List variables, through cli, is slower than through python: 420 ms instead of 120"),
        (18, "List a few variables, through python, grows faster than its answer: 21 ms instead of 3"),
    ]
