"""Tests that `scripts/test` reports what has happened, and finds tests by their names."""

from __future__ import annotations

import importlib
import subprocess
import sys
import tomllib
from dataclasses import replace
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


def test_core_leaves_compiling_the_largest_unit_tests_to_slow(runner):
    def commands(*suites):
        return {stage.name: stage.command for stage in runner("plans").plan(suites, ["rust"], [], 1)}

    core, both = commands("core"), commands("core", "slow")
    assert "--tests" not in core["build"]
    for crate in ("snakepit-node", "snakepit-cli", "snakepit-admin"):
        assert f"--exclude={crate}" in core["rust"]
        assert f"--exclude={crate}" not in both["rust"]


def test_a_suite_gets_no_stage_for_a_language_without_tests(runner):
    stages = runner("plans").plan(["lint"], ["rust", "python"], [], 1)
    assert [stage.name for stage in stages] == ["setup", "checks", "build", "python", "lints", "coverage"]


def test_background_stages_wait_only_for_what_they_need(runner):
    plan = runner("plans").plan(["lint", "faults", "release"], ["rust", "python"], [], 1)
    waits = {stage.name: {*stage.needs, *stage.after} for stage in plan}
    assert waits["simulation"] == {"build"}
    # Clippy would block the other builds.
    assert "packages" in waits["lints"]


def test_nothing_is_built_until_the_checks_pass(runner):
    def needs(suite):
        return {stage.name: stage.needs for stage in runner("plans").plan([suite], ["rust", "python"], [], 1)}

    assert needs("lint")["build"] == ["checks"]
    assert list(needs("checks")) == ["setup", "checks"]


def test_the_gate_takes_only_listed_tests_of_extended(runner, monkeypatch):
    suites = runner("suites")
    monkeypatch.setattr(suites, "PREFIXES", {"c a::": "faults", "c a::b::long": "soak"})
    monkeypatch.setattr(suites, "GATE_PREFIXES", ("c a::b::",))
    tests = ("c a::b::short", "c a::b::long", "c a::other", "c unit")
    assert [suites.is_selected(test, ["gate"]) for test in tests] == [True, False, False, False]
    assert suites.is_selected("c a::b::short", ["faults"])


@pytest.fixture
def soak(runner, tmp_path, monkeypatch):
    """Plans a soak on two cores, with an empty cache at first."""
    plans = runner("plans")
    monkeypatch.setattr(plans, "_STAMPS", tmp_path / "cache")
    monkeypatch.setattr(plans, "_LANES", 3)
    return lambda: plans.plan(["soak"], ["rust", "python"], [], 1)


def test_short_soaks_of_different_clones_continue_each_other(runner, soak, tmp_path):
    def soak_briefly(clone):
        (logs := tmp_path / clone).mkdir()
        plan = [replace(stage, command=["true"], report=None) for stage in soak()]
        results = runner("stages").run(plan, logs, budget_s=1e-9)
        assert runner("report").summarise(results, [])
        return [result.name for result in results if result.outcome == "passed"]

    names = [stage.name for stage in soak()]
    assert names[:3] == ["setup", "build", "faults crashes rust"]
    assert soak_briefly("a") == names[:5]
    assert soak_briefly("b") == names[:2] + names[5:8]


def test_only_long_variants_with_different_reports_overlap(soak):
    plan, before = soak(), {}
    profiles = tomllib.loads((ROOT / ".config/nextest.toml").read_text())["profile"]
    for index, stage in enumerate(plan):
        before[stage.name] = {it for name in (*stage.needs, *stage.after) for it in (name, *before[name])}
        for other in plan[:index]:
            if other.name not in before[stage.name]:
                assert (stage.is_alone, other.is_alone) == (False, False)
                assert stage.report != other.report
        assert "nextest" not in stage.command or stage.report.parent.name in profiles


@pytest.mark.parametrize(
    ("source", "repeated"), [("def test_bad(): assert False", 1), ("import missing_module", 2)]
)
def test_only_failures_are_repeated(runner, tmp_path, source, repeated):
    stages, failures = runner("stages"), runner("failures")
    (tmp_path / "test_a.py").write_text("def test_good(): pass")
    (tmp_path / "test_b.py").write_text(source)
    report = tmp_path / "junit.xml"
    command = ["env", f"--chdir={tmp_path}", sys.executable, "-B", "-m", "pytest", f"--junitxml={report}"]
    plan = [
        stages.Stage("build", ["true"]),
        stages.Stage("rust", ["true"], ["build"]),
        stages.Stage("python", [*command, "--disable-plugin-autoload"], ["build"], ["rust"], report=report),
    ]
    failures.save(tmp_path / "failed", plan, stages.run(plan, tmp_path))
    (tmp_path / "test_b.py").write_text("def test_bad(): pass")
    results = stages.run(failures.load(tmp_path / "failed"), tmp_path)
    assert [(result.name, result.outcome) for result in results] == [
        ("build", "passed"),
        ("python", "passed"),
    ]
    assert len(runner("report").cases_of(results[1])) == repeated


def test_stress_suspends_a_process_and_keeps_its_exit_code():
    program = "import signal, time; signal.signal(signal.SIGCONT, lambda *_: exit(7)); time.sleep(60)"
    command = [sys.executable, "-m", "scripts.test_lib.stress", sys.executable, "-c", program]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 7


@pytest.mark.parametrize(
    ("limits", "jobs"),
    [
        ("cpu.max) echo max 100000;; memory.max) echo max;;", 64),
        ("cpu.max) echo max 100000; echo 200000 100000;;", 2),
        ("cpu.cfs_quota_us) echo 300000;; cpu.cfs_period_us) echo 100000;;", 3),
        ("cpu.cfs_quota_us) echo -1;; cpu.cfs_period_us) echo 100000;;", 64),
        ("memory.limit_in_bytes) echo 9223372036854771712; echo 4194304;;", 4),
        ("memory.max) echo 1000;;", 1),
    ],
)
def test_parallelism_respects_the_limits_of_a_container(limits, jobs):
    machine = f"env() {{ echo 64; }}; cgroup_values() {{ case $2 in {limits} esac; }}"
    script = f". scripts/lib.sh; {machine}; parallel_jobs 1"
    assert int(subprocess.check_output(["bash", "-c", script], cwd=ROOT)) == jobs


def test_another_system_gets_one_sentence():
    script = "uname() { echo Darwin; }; . scripts/lib.sh"
    done = subprocess.run(["bash", "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "need Linux" in done.stderr


def test_setup_never_clears_a_foreign_folder(tmp_path):
    (tmp_path / "notes.txt").touch()
    script = '. scripts/lib.sh; venv=$1; need_venv "$2"'
    command = ["bash", "-c", script, "bash", tmp_path, sys.executable]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "is not empty" in done.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]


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
