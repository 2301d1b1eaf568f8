"""Tests that `scripts/test` reports what has happened, and finds tests by their names."""

from __future__ import annotations

import importlib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PASSED = '<testcase classname="c" name="one"/>'
RUST_SKIP = '<testcase classname="c" name="two"><system-out>skipped: no root</system-out></testcase>'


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
        stages.Stage("d", ["true"], report=tmp_path / "never-written.xml"),
    ]
    results = stages.run(plan, tmp_path)
    assert [result.outcome for result in results] == ["FAILED", "not run", "passed", "FAILED"]
    assert not runner("report").summarise(results, [])


@pytest.fixture
def summarise(runner, tmp_path):
    """Summarise a run whose stages have passed, with these test cases."""

    def summarise(cases, names=(), **options):
        (tmp_path / "junit.xml").write_text(f"<testsuite>{cases}</testsuite>")
        result = runner("stages").Result("rust", "passed", report=tmp_path / "junit.xml")
        return runner("report").summarise([result], names, **options)

    return summarise


def test_each_name_needs_a_test_that_has_run(summarise, capsys):
    assert summarise(PASSED + RUST_SKIP, ["one"])
    assert "skipped: c two: no root\n1 passed, 0 failed, 1 skipped" in capsys.readouterr().out
    assert not summarise(PASSED + RUST_SKIP, ["one", "two"])
    assert not summarise(RUST_SKIP)
    assert not summarise("")


def test_unexpected_skips_fail_in_ci(summarise):
    python_skip = '<testcase classname="c" name="three"><skipped message="{}"/></testcase>'.format
    assert summarise(PASSED + python_skip("no free-threaded Python with grpcio: none on PATH"), is_ci=True)
    assert not summarise(PASSED + python_skip("no browser"), is_ci=True)
    assert not summarise(PASSED + RUST_SKIP, is_ci=True)


def test_the_longest_prefix_decides_the_suite(runner, monkeypatch):
    suites = runner("suites")
    monkeypatch.setattr(suites, "PREFIXES", {"python a/": "faults", "python a/b.py::test_c": "core"})
    tests = ("python a/b.py::test_b", "python a/b.py::test_c[1]", "python b/a.py::test_a")
    assert [suites.suite_of(test) for test in tests] == ["faults", "core", "core"]
    assert suites.suites_below("python a/b.py::") == {"faults", "core"}
    assert suites.suites_below("python a/c.py::") == {"faults"}


def test_a_name_gets_the_setup_of_its_suite(runner):
    def setup(name):
        return runner("plans").plan([], ["rust", "python"], [name], 1)[0].command[1:]

    assert setup("test_runner.py") == ["--test"]
    assert "--previous" in setup("mixed_releases")
    assert "--previous" not in setup("promises::")
    assert "chromium" in setup("test_screens.py")


def test_a_suite_gets_no_stage_for_a_language_without_tests(runner):
    stages = runner("plans").plan(["lint"], ["rust", "python"], [], 1)
    assert [stage.name for stage in stages] == ["setup", "build", "python", "lints", "coverage"]


def test_background_stages_wait_only_for_what_they_need(runner):
    plan = runner("plans").plan(["lint", "faults", "release"], ["rust", "python"], [], 1)
    waits = {stage.name: {*stage.needs, *stage.after} for stage in plan}
    assert waits["simulation"] == {"build"}
    # Clippy would block the other builds.
    assert "packages" in waits["lints"]


def test_soak_names_tests_that_exist(runner):
    stages = [stage.name for stage in runner("plans").plan(["soak"], ["rust", "python"], [], 1)]
    assert len(set(stages)) == len(stages)
    assert all(runner("selection").find(ROOT, name) for name in runner("plans")._LONGER)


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
    assert selection.Program(package, target) in {test.place for test in selection.find(ROOT, name)}
