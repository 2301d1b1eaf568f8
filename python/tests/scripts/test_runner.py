"""Tests that `scripts/test` reports what has happened, and finds tests by their names."""

from __future__ import annotations

import importlib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.fixture
def runner(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    return lambda module: importlib.import_module(f"test_lib.{module}")


def test_a_failure_stops_only_the_stages_that_need_it(runner, tmp_path):
    stages = runner("stages")
    plan = [
        stages.Stage("a", ["false"]),
        stages.Stage("b", ["true"], needs=["a"]),
        stages.Stage("c", ["true"], after=["a"]),
    ]
    results = stages.run(plan, tmp_path)
    assert [result.outcome for result in results] == ["FAILED", "not run", "passed"]
    report = runner("report")
    assert not report.summarise(results, [report.Case("x", 1, False, None)], [])


def test_each_name_needs_a_test_that_has_run(runner, tmp_path, capsys):
    report, results = runner("report"), [runner("stages").Result("rust", "passed")]
    file = tmp_path / "junit.xml"
    file.write_text(
        '<testsuite><testcase classname="c" name="one"/>'
        '<testcase classname="c" name="two"><system-out>skipped: no root</system-out></testcase></testsuite>'
    )
    cases = report.read_cases(file)
    assert report.summarise(results, cases, ["one"])
    assert "skipped: c two: no root\n1 passed, 0 failed, 1 skipped" in capsys.readouterr().out
    assert not report.summarise(results, cases, ["one", "two"])
    assert not report.summarise(results, [], [])


@pytest.mark.parametrize(
    ("name", "package", "target"),
    [
        ("members::changes::a_node_without_a_vote", "snakepit-cluster-tests", "--test=cluster"),
        ("acknowledged_writes_survive", "snakepit-storage", "--test=storage"),
        ("json::tests", "snakepit-machine", "--lib"),
        ("a_port_in_use_is_reported", "snakepit-local", "--lib"),
        ("its_seed_passes", "snakepit-simulation", "--bin=snakepit-simulation"),
    ],
)
def test_rust_tests_are_found(runner, name, package, target):
    selection = runner("selection")
    assert selection.Program(package, target) in selection.rust_programs(ROOT, name)
