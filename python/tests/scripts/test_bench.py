"""Tests that `scripts/bench` finds lost updates, computes its table correctly, and selects what was asked."""

from __future__ import annotations

import asyncio
import importlib
import os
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
        add(results, "postgres", cell_of("many", "atomic"), theirs)
    assert bench("tables.sessions").table(results, flags("--cells many").first)[2:4] == [
        "| 64 | 64 | snakepit, atomic | 2,000 | - | 2.0 ms | 20.0 ms | 10 µs | 20 µs | 30 µs | 0 of 15 | 0 |",
        "| 64 | 64 | postgres | 3,000 | 2.00 (0.50 to 3.00) | 3.0 ms | 30.0 ms | 10 µs | 20 µs | 30 µs | 0 of 15 | 0 |",  # noqa: E501
    ]


def test_a_larger_size_that_costs_more_has_ratios_above_one(bench, flags, results):
    first = flags("--sizes 100x100,1000x100 --cells one").first
    for size, rate, cpu_us in zip(first.sizes, (100, 80), (10, 40), strict=True):
        add(results, str(size), bench("tables.sessions").cell_of("one", "atomic", size), rate, cpu_us)
    row = bench("tables.sessions").table(results, first)[3]
    assert "| 1000 | 1000x100, atomic | 80 | 1.25 (1.25 to 1.25) | 1.50 (1.50 to 1.50) |" in row


@pytest.mark.parametrize(
    ("text", "rivals", "tables"),
    [
        ("", ["postgres", "restate", "ray"], ["state"]),
        ("--sessions", ["postgres", "restate", "ray"], []),
        ("--against postgres --ops atomic", ["postgres"], []),
        ("--against ray", None, ["tools"]),
        ("--against etcd,ray,celery", None, ["state", "tools"]),
        ("--rounds 5 --extra failover", None, ["state"]),
        ("--python --before HEAD", None, ["python"]),
    ],
)
def test_options_select_their_tables(flags, text, rivals, tables):
    read = flags(text)
    assert (read.first and list(read.first.against)) == rivals
    assert [name for name in ("state", "tools", "python") if getattr(read, name)] == tables
    assert (read.duration, read.warmup) == (10, 2)


def test_a_folder_without_the_package_is_refused(flags, tmp_path, capsys):
    with pytest.raises(SystemExit):
        flags(f"--sessions --before-source {tmp_path}")
    assert "has no package snakepit" in capsys.readouterr().err


def test_an_attempt_that_hangs_does_not_hold_back_the_next_one(bench):
    hanging, failed, refused, acknowledged = attempts = [Future() for _ in range(4)]
    failed.set_exception(OSError())
    refused.set_result(False)
    acknowledged.set_result(True)
    bench("extras.outage").first_success_s(lambda: attempts.pop(0), bool)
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
def test_a_single_benchmark_starts_by_its_name_and_by_its_promised_file(name):
    usage = usage_of(sys.executable, SCRIPTS / "bench.py", name)
    assert usage.startswith(f"usage: scripts/bench {name} ")
    assert usage_of(sys.executable, SCRIPTS / f"{name}.py") == usage


def test_the_help_lists_each_benchmark(bench):
    singles, usage = bench("singles"), usage_of(sys.executable, SCRIPTS / "bench.py")
    modules = {file.stem for file in (SCRIPTS / "bench_lib/singles").glob("[a-z]*.py")}
    assert modules == set(singles.MODULES)
    assert all(f"\n  {name} " in usage for name in singles.SUBJECTS)
    for name in singles.EXAMPLES:
        crates = (SCRIPTS.parent / crate for crate in ("storage", "node/pool"))
        assert any(any(crate.glob(f"examples/{name}*")) for crate in crates)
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
            async for token in chats.model([chats.message("user", text)], "first_token"):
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
    monkeypatch.setattr(driver, "time", SimpleNamespace(perf_counter=lambda: now[0], process_time=float))
    window = driver.SteadyWindow(driver.Window("stream", 1, 1, 3))
    server = asyncio.Lock()

    async def turn():
        async with server:
            await asyncio.sleep(0)
            now[0] += turn_s

    asyncio.run(window.repeat_in_tasks([turn] * callers))
    assert window.row(callers)["operations_per_s"] == pytest.approx(1 / turn_s)


@pytest.mark.parametrize("rates", [{15: 30, 31: 38, 62: 35, 125: 6}, {15: 30, 31: 38, 62: 35, 125: 37}])
def test_the_search_for_the_best_concurrency_stops_at_a_collapse_or_a_plateau(bench, rates):
    # Anything above 125 chats would be a KeyError.
    assert bench("tables.concurrency").fastest(rates.__getitem__, 500) == 31


@pytest.mark.parametrize("limit", [0, 1, 7, 100, 499, 500, 900])
def test_the_search_for_a_limit_never_overestimates_it(bench, limit):
    found = bench("tables.concurrency").most(lambda chats: chats <= limit, 500)
    assert min(limit, 500) / 1.1 <= found <= min(limit, 500)


def test_the_delay_of_a_paced_token_counts_from_the_schedule_of_the_model(bench, monkeypatch):
    chats, now = bench("programs.chats"), [0.0]
    monkeypatch.setattr(chats, "time", SimpleNamespace(perf_counter=lambda: now[0]))

    class Buffered(chats.Chats):
        """Delivers all tokens when the model has finished."""

        async def tokens(self, session, text):
            now[0] = 7.0
            tokens = chats.model([chats.message("user", text)], "paced")
            received = [await anext(tokens)]
            now[0] = 8.0
            for token in received + [token async for token in tokens]:
                yield token

    client = Buffered("paced")
    asyncio.run(client.step("paced", "s", "x" * chats.TOKENS))
    assert [delay for _, delay in client.delays_s] == pytest.approx([n / 50 for n in range(49, -1, -1)])
