"""Runs all lints and all tests, the tests in one language, or those with a NAME in their names."""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from . import report, selection
from .stages import Stage, run

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ["CARGO_TARGET_DIR"])
LOGS = TARGET / "test-logs"
RUST_REPORT = ROOT / "target/nextest/default/junit.xml"
PYTHON_REPORT = LOGS / "python.xml"

# Python tests need npm for clients of MCP, a browser for the console, and Debian's tools for its package.
SETUP = Stage("setup", ["scripts/setup", "--dev", "npm", "chromium", "debhelper", "lintian"], is_alone=True)
PACKAGES = Stage("packages", ["scripts/package", "--fast"], needs=["build"], is_alone=True)
SAME_BUILD = Stage("demo", ["scripts/test_lib/same_build"], needs=["build"], is_alone=True)
# The programs that tests start.
PROGRAMS = ["--bin=snakepit", "--example=tamper"]
# These stages only compute, so they take the time in which tests wait.
IN_SPARE_TIME = ["nice", "-n", "19"]


def main() -> int:
    """Run the stages; return 0 if all have passed."""
    parser = argparse.ArgumentParser(prog="scripts/test", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="rust, python, or a part of a test's name")
    names: list[str] = parser.parse_args().names
    parts = [name for name in names if name in ("all", "rust", "python")]
    if parts and len(names) > 1:
        parser.error(f"{parts[0]} must stand alone; hint: without a name, all tests run")
    names = [] if parts else names
    stages = _named(names, parser) if names else _part(*parts)
    os.environ["SNAKEPIT_PACKAGES"] = str(TARGET / "packages")
    if os.environ.get("CI"):
        # Nothing is compiled a second time there.
        os.environ["CARGO_INCREMENTAL"] = "0"
    LOGS.mkdir(parents=True, exist_ok=True)
    for file in (RUST_REPORT, PYTHON_REPORT):
        file.unlink(missing_ok=True)
    results = run(stages, LOGS)
    cases = [*report.read_cases(RUST_REPORT), *report.read_cases(PYTHON_REPORT)]
    return 0 if report.summarise(results, cases, names) else 1


def _part(part: str = "all") -> list[Stage]:
    """The stages for all tests, or for those in one language."""
    if part == "python":
        return [SETUP, _build(["--bin=snakepit"]), PACKAGES, _pytest()]
    after = ["packages"] if part == "all" else []
    simulation = [*IN_SPARE_TIME, str(TARGET / "debug/snakepit-simulation"), "--seeds"]
    stages = [
        SETUP,
        _build(["--bins", "--tests", *PROGRAMS]),
        *([SAME_BUILD, replace(PACKAGES, after=[SAME_BUILD.name])] if part == "all" else []),
        _nextest(["--workspace", "--tests"], after),
        Stage("simulation", [*simulation, "100"], needs=["build"]),
        Stage("known bugs", [*simulation, "300", "--bugs"], needs=["build"], after=["simulation"]),
    ]
    if part == "all":
        stages.append(_pytest())
        stages.append(Stage("lints", [*IN_SPARE_TIME, "scripts/verify"], needs=["setup"], after=after))
    return stages


def _named(names: Sequence[str], parser: argparse.ArgumentParser) -> list[Stage]:
    """The stages for the tests with these names."""
    programs: set[selection.Program] = set()
    files: set[Path] = set()
    for name in names:
        rust, python = selection.rust_programs(ROOT, name), selection.python_files(ROOT, name)
        if not (rust or python) or not re.fullmatch(r"[\w:.]+", name):
            parser.error(f"no test has {name!r} in its name; hint: give a part of its function or file")
        programs |= rust
        files |= python
    stages = [SETUP]
    if files or any(program.package == "snakepit-cluster-tests" for program in programs):
        stages.append(_build(PROGRAMS))
    if any(re.search(r"\b(wheels|packages): ", file.read_text()) for file in files):
        stages.append(PACKAGES)
    if programs:
        options = [*selection.cargo_options(sorted(programs)), "--no-tests=warn", *names]
        stages.append(Stage("rust", [*_NEXTEST, *options], needs=[stages[-1].name], is_alone=True))
    if files:
        options = [*map(str, sorted(files)), "-k", " or ".join(names)]
        needs = [stage.name for stage in stages if stage.name != "rust"]
        after = ["rust"] if programs else []
        stages.append(Stage("python", [*_PYTEST, *options], needs, after, is_alone=True))
    return stages


_NEXTEST = ["cargo", "nextest", "run", "--locked"]
# Tests start programs that import modules of `tests`.
_PYTEST = ["env", "--chdir=python", "../.venv/bin/python", "-m", "pytest", f"--junitxml={PYTHON_REPORT}"]


def _build(targets: Sequence[str]) -> Stage:
    return Stage("build", ["cargo", "build", "--workspace", "--locked", *targets], ["setup"], is_alone=True)


def _nextest(options: Sequence[str], after: Sequence[str]) -> Stage:
    return Stage("rust", [*_NEXTEST, "--status-level=fail", *options], ["build"], after)


def _pytest() -> Stage:
    # The tests of one file share clusters or ports, so they stay in one process.
    return Stage("python", [*_PYTEST, "--numprocesses=2", "--dist=loadfile"], ["packages"])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
