"""The stages that run a selection of tests."""

from __future__ import annotations

import itertools
import os
import random
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from . import selection, suites
from .stages import Stage, file_of, last_passed
from .suites import CHECKS, CORE, GATE, KUBERNETES, SLOW, SOAK

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
LOGS = TARGET / "test-logs"
# When each stage of `soak` last passed. All clones share this folder in the cache of scripts/lib.sh.
_STAMPS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "snakepit/soak")
_PYTHON = os.environ.get("SNAKEPIT_PYTHON", sys.executable)
PYTEST = ["env", "--chdir=python", _PYTHON, "-m", "pytest"]
# What each suite needs from scripts/setup.
_SETUP = {
    CORE: ["--test"],
    SLOW: ["--test"],
    CHECKS: ["--dev"],
    GATE: ["--dev", "chromium", "debhelper"],
    "lint": ["--dev"],
    "faults": ["--test"],
    "compat": ["--extended"],
    "interop": ["--extended", "--s3", "--callers", "npm", "chromium", "postgresql"],
    "release": ["--extended", "--containers", "npm", "chromium", "debhelper", "lintian"],
    SOAK: ["--extended", "--previous", "chromium"],
    KUBERNETES: ["--extended", "--containers"],
}
# Tests of other suites that `soak` makes longer: a name, and the variable that sets its size.
_LONGER = {
    "faults::crashes": ("SNAKEPIT_ROUNDS", 20),
    "directions_are_blocked": ("SNAKEPIT_ROUNDS", 20),
    "lost_files::trials": ("SNAKEPIT_ROUNDS", 6),
    "members::changes": ("SNAKEPIT_ROUNDS", 20),
    "mistakes::no_mistake": ("SNAKEPIT_ROUNDS", 40),
    "one_users_faults": ("SNAKEPIT_ROUNDS", 2000),
    "life::": ("SNAKEPIT_ROUNDS", 200),
    "tools::storms::changes": ("SNAKEPIT_ROUNDS", 20),
    "tools::storms::kills": ("SNAKEPIT_ROUNDS", 200),
    "many_callers_of_the_first_tools": ("SNAKEPIT_ROUNDS", 200),
    "each_call_counts_once": ("SNAKEPIT_ROUNDS", 10),
    "sessions::long_lists": ("SNAKEPIT_ROUNDS", 400),
    "access::encryption": ("SNAKEPIT_CONNECTIONS", 5000),
    "many_workers_start": ("SNAKEPIT_POOL_SIZE", 100),
    "log::evidence::past_states": ("SNAKEPIT_EVENTS", 10_000),
    "test_kills_at_step_boundaries": ("SNAKEPIT_ROUNDS", 2),
    "test_session_model.py": ("SNAKEPIT_ROUNDS", 60),
    "test_histories.py": ("SNAKEPIT_ROUNDS", 10),
    "test_beside.py": ("SNAKEPIT_ROUNDS", 600),
    "test_complaints.py": ("SNAKEPIT_ROUNDS", 500),
    "test_lost_nodes.py": ("SNAKEPIT_ROUNDS", 10),
    "test_without_archive.py": ("SNAKEPIT_ROUNDS", 1),
}
# The same as in the profile `long` of .config/nextest.toml.
_LONG_TIMEOUT_S = 3600
# The programs that tests start.
_PROGRAMS = ["--bin=snakepit", "--example=tamper"]
# Stages that only compute get the CPU time in which tests wait.
_IN_SPARE_TIME = ["nice", "-n", "19"]
_SIMULATION = str(TARGET / "debug/snakepit-simulation")
# `soak` runs many more.
_SIMULATION_SEEDS = "20"
_WITHOUT_SIMULATION = ["--exclude=snakepit-simulation", "--exclude=snakepit-simulated-pool"]
_STRESS_ROUNDS = 10
# Each pytest process collects all tests, so more cores would gain little.
_CORES_MAX = 5
_ALL_CORES = sorted(os.sched_getaffinity(0))
_CORES = min(int(os.environ.get("SNAKEPIT_TEST_CORES", _CORES_MAX)), len(_ALL_CORES), _CORES_MAX)
# How many long variants run at once. .config/nextest.toml has a profile for each lane.
_LANES = min(3, _CORES * 3 // 2)
# Nodes and pools size themselves by the cores that they see. A random choice spreads containers over a host.
_ON_TEST_CORES = ["taskset", "--cpu-list", ",".join(map(str, random.sample(_ALL_CORES, _CORES)))]
# The stages that every other one may depend on.
PREPARATION = ("setup", "build", "packages")


def plan(
    selected: Collection[str],
    languages: Collection[str],
    names: Sequence[str],
    seed: int,
    *,
    stress: bool = False,
) -> list[Stage]:
    """The stages for the tests of these suites in these languages, and for the tests with these names."""
    named = {suites.suite_of(test.id) for name in names for test in _find(name)}
    needed = {*selected, *named}
    options = sorted({option for suite in needed for option in _SETUP[suite]})
    stages = [Stage("setup", ["scripts/setup", *options], is_alone=True)]
    if {CHECKS, "lint"} & set(selected) and len(languages) > 1:
        stages.append(Stage(CHECKS, ["scripts/verify", "source"], ["setup"], is_alone=True))
    if needed == {CHECKS}:
        return stages
    stages.append(replace(_build(selected, languages), needs=[stages[-1].name]))
    if {"release", GATE, KUBERNETES} & needed and "python" in languages:
        stages.append(Stage("demo", ["scripts/test_lib/same_build"], ["build"], is_alone=True))
        stages.append(Stage("packages", ["scripts/package", "--fast"], ["build"], ["demo"], is_alone=True))
    ready = stages[-1].name
    tests = _suites(set(selected) - {SOAK}, languages, seed)
    if stress:
        tests += _stressed(names, seed, has_soak=SOAK in named)
    elif names:
        tests += _named("named", names, seed, has_soak=SOAK in named)
    # Each of these stages uses all cores, so they run one at a time.
    for stage in tests:
        previous = stages[-1].name
        needs = [previous if stress else "build"]
        stages.append(replace(stage, needs=needs, after=[previous], is_alone=True))
    if SOAK in selected:
        stages += _soak(seed, stages[-1].name)
    if {"lint", GATE} & set(selected) and len(languages) > 1:
        # The lints hold Cargo's lock for long, so they must not start before the packages are built.
        coverage = [_PYTHON, "-m", "scripts.test_lib.coverage"]
        stages.append(Stage("lints", [*_IN_SPARE_TIME, "scripts/verify", "build"], ["build"], [ready]))
        stages.append(Stage("coverage", [*_IN_SPARE_TIME, *coverage], ["build"], ["lints"]))
    if {"faults", GATE} & set(selected) and "rust" in languages:
        stages += _simulations(is_gate="faults" not in selected)
    return stages


def pytest_suites(names: Collection[str]) -> list[str]:
    """The options with which pytest runs these suites."""
    return [f"--suites={','.join(sorted(names))}"]


def _build(selected: Collection[str], languages: Collection[str]) -> Stage:
    # `--tests` would include the command's unit tests, so smaller suites leave their build to nextest.
    has_all_tests = "rust" in languages and {SLOW, "lint", GATE, SOAK} & set(selected)
    targets = [*_PROGRAMS, *(["--tests"] if has_all_tests else [])]
    if {"faults", GATE, SOAK} & set(selected) and "rust" in languages:
        targets.append("--bins")
    else:
        targets += _WITHOUT_SIMULATION
    return Stage("build", ["cargo", "build", "--locked", "--workspace", *targets], is_alone=True)


def _simulations(*, is_gate: bool) -> list[Stage]:
    """These run one at a time, and start early enough to use the cores that packaging leaves idle."""
    runs = {
        "simulation": ["--seeds", _SIMULATION_SEEDS],
        "scheduling": ["--scheduling", "--seeds", "18"],
        "schedules": ["--cron", "--seeds", "10"],
    }
    if not is_gate:
        runs["known bugs"] = ["--seeds", "300", "--bugs", "--passed", _SIMULATION_SEEDS]
    stages: list[Stage] = []
    for name, options in runs.items():
        earlier = [stage.name for stage in stages]
        stages.append(Stage(name, [*_IN_SPARE_TIME, _SIMULATION, *options], ["build"], earlier))
    return stages


def _suites(selected: Collection[str], languages: Collection[str], seed: int) -> list[Stage]:
    stages = []
    if "rust" in languages and suites.with_tests("rust") & set(selected):
        # The simulation compiles the Raft crate once more.
        excluded = {*([] if "faults" in selected else _WITHOUT_SIMULATION)}
        excluded |= {f"--exclude={crate}" for crate in suites.crates_outside(selected)}
        options = ["--workspace", *sorted(excluded), "--tests", "-E", suites.filterset(selected)]
        stages.append(_nextest("rust", options, seed, is_suite=True))
    if "python" in languages and suites.with_tests("python") & set(selected):
        # The tests of one file share clusters, so they stay in one process. They often wait for timers, disks
        # and each other, so three processes share two cores.
        processes = [f"--numprocesses={_CORES * 3 // 2}", "--dist=loadfile"]
        stages.append(_pytest("python", [*pytest_suites(selected), *processes], seed))
    return stages


def _find(name: str) -> list[selection.Test]:
    """The tests with this name. Those of `soak` need a long build, so they only match on their own."""
    found = selection.find(ROOT, name)
    return [test for test in found if suites.suite_of(test.id) not in (SOAK, KUBERNETES)] or found


def _named(
    label: str, names: Sequence[str], seed: int, *, has_soak: bool = False, sizes: Mapping[str, str] = {}
) -> list[Stage]:
    """The stages for the tests with these names. They build and import only what these tests need."""
    places = {test.place for name in names for test in _find(name)}
    stages = []
    if programs := sorted(place for place in places if isinstance(place, selection.Program)):
        filterset = " | ".join(f"test({name})" for name in names)
        options = [*selection.cargo_options(programs), "--no-tests=warn", "-E", filterset]
        stages.append(_nextest(f"{label} rust", [*options, *(["--run-ignored=all"] * has_soak)], seed, sizes))
    if files := sorted(str(place) for place in places if isinstance(place, Path)):
        stages.append(_pytest(f"{label} python", [*files, "-k", " or ".join(names)], seed, sizes))
    return stages


def _stressed(names: Sequence[str], seed: int, *, has_soak: bool) -> list[Stage]:
    """Rounds of the named tests, each with its own seed."""
    suspending = [sys.executable, "-m", "scripts.test_lib.stress"]
    return [
        replace(stage, command=[*suspending, *stage.command], is_optional=round_seed > seed)
        for round_seed in range(seed, seed + _STRESS_ROUNDS)
        for stage in _named(f"seed {round_seed}", names, round_seed, has_soak=has_soak)
    ]


def _soak(seed: int, previous: str) -> list[Stage]:
    """The long variants, the suite's own tests, and others with a fresh seed, after the stage `previous`.

    Stages that have never passed come first, and then the least recent ones, so that short runs add up.
    """
    stages = []
    for name, (variable, size) in _LONGER.items():
        label = name.strip(":").replace("::", " ").removesuffix(".py")
        stages += _named(label, [name], seed, sizes={variable: str(size)})
    variants = {stage.name for stage in stages}
    for part in range(10):
        simulate = [_SIMULATION, "--from", str(seed + 100 * part)]
        stages.append(Stage(f"long simulation {part + 1}", [*simulate, "--seeds", "100"]))
        stages.append(Stage(f"long scheduling {part + 1}", [*simulate, "--scheduling", "--seeds", "30"]))
    selected = ["--workspace", "--tests", "--run-ignored=all", "-E", suites.filterset([SOAK])]
    stages += [_nextest("soak rust", selected, seed), _pytest("soak python", pytest_suites([SOAK]), seed)]
    reseeded = _suites([CORE, SLOW, "faults"], ["rust", "python"], seed)
    stages += [replace(stage, name=f"reseeded {stage.name}") for stage in reseeded]
    stages = [
        replace(stage, needs=["build"], is_optional=True, stamp=file_of(stage.name, _STAMPS, "passed"))
        for stage in stages
    ]
    # The variants take turns in the lanes. Every other stage uses all cores, so it occupies all of them.
    ordered, lanes, last_in_lane = [], itertools.cycle(range(_LANES)), [previous] * _LANES
    for stage in sorted(stages, key=last_passed):
        if stage.name in variants:
            lane = next(lanes)
            ordered.append(replace(_in_lane(stage, lane), after=[last_in_lane[lane]]))
            last_in_lane[lane] = stage.name
        else:
            ordered.append(replace(stage, after=last_in_lane, is_alone=True))
            last_in_lane = [stage.name] * _LANES
    return ordered


def _in_lane(stage: Stage, lane: int) -> Stage:
    """A long variant that runs one test at a time. nextest has a single report for each profile."""
    if "--profile=long" not in stage.command:
        return stage
    profile = f"lane-{lane + 1}"
    command = [f"--profile={profile}" if word == "--profile=long" else word for word in stage.command]
    return replace(stage, command=[*command, "--test-threads=1"], report=_nextest_report(profile))


def _is_long(sizes: Mapping[str, str]) -> bool:
    """Whether `soak` or the user has made tests longer, so that they need a longer timeout."""
    return any(variable in sizes or variable in os.environ for variable, _ in _LONGER.values())


def _nextest(
    name: str, options: Sequence[str], seed: int, sizes: Mapping[str, str] = {}, *, is_suite: bool = False
) -> Stage:
    profile = "long" if _is_long(sizes) else "suites" if is_suite else "default"
    if profile == "suites":
        # This profile counts in thirds of a core.
        options = [*options, f"--test-threads={3 * _CORES}"]
    command = ["cargo", "nextest", "run", "--locked", "--status-level=slow", f"--profile={profile}", *options]
    # With the last variable, a test that cannot run prints the reason for `report` instead of failing.
    variables = {"SNAKEPIT_SEED": str(seed), "PROPTEST_RNG_SEED": str(seed), "SNAKEPIT_REPORT_SKIPS": "1"}
    report = _nextest_report(profile)
    return Stage(name, [*_ON_TEST_CORES, *command], variables={**variables, **sizes}, report=report)


def _nextest_report(profile: str) -> Path:
    return ROOT / f"target/nextest/{profile}/junit.xml"


def _pytest(name: str, options: Sequence[str], seed: int, sizes: Mapping[str, str] = {}) -> Stage:
    report = file_of(name, LOGS, "junit.xml")
    timeout = [f"--timeout={_LONG_TIMEOUT_S}"] if _is_long(sizes) else []
    command = [
        *_ON_TEST_CORES,
        *PYTEST,
        f"--junitxml={report}",
        f"--hypothesis-seed={seed}",
        *timeout,
        *options,
    ]
    return Stage(name, command, variables={"SNAKEPIT_SEED": str(seed), **sizes}, report=report)
