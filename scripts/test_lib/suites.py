"""Assigns every test to exactly one suite.

A test's id is `CRATE NAME` in Rust, and `python FILE::NAME` in Python, with the file below python/tests. The
longest prefix in suites.toml that matches the id decides. A test without one is in the core suite.
The gate is a selection from the extended suites, which gate.toml lists.
"""

from __future__ import annotations

import tomllib
from collections.abc import Collection
from pathlib import Path

CORE, SLOW, SOAK, KUBERNETES = "core", "slow", "soak", "kubernetes"
CHECKS, GATE = "checks", "gate"
EXTENDED = (SLOW, "lint", "faults", "compat", "interop", "release")
PYTHON = "python "


def _prefixes(file: str) -> dict[str, str]:
    """The prefixes in a file, each with the name of its table."""
    return {
        f"{group} {prefix}": table
        for table, groups in tomllib.loads(Path(__file__).with_name(file).read_text()).items()
        for group, prefixes in groups.items()
        for prefix in prefixes
    }


PREFIXES = _prefixes("suites.toml")
GATE_PREFIXES = tuple(_prefixes("gate.toml"))


def prefix_of(test: str) -> str:
    """The prefix that decides the suite of a test; empty if there is none."""
    return max((prefix for prefix in PREFIXES if test.startswith(prefix)), key=len, default="")


def suite_of(test: str) -> str:
    """The suite of the test with this id."""
    return PREFIXES.get(prefix_of(test), CORE)


def is_selected(test: str, selected: Collection[str]) -> bool:
    """Whether one of these suites, or the gate, runs the test with this id."""
    suite = suite_of(test)
    return suite in selected or (GATE in selected and suite in EXTENDED and test.startswith(GATE_PREFIXES))


def suites_below(start: str) -> set[str]:
    """The suites that can have tests whose ids start with this text."""
    found = {suite_of(start), *(suite for prefix, suite in PREFIXES.items() if prefix.startswith(start))}
    if any(prefix.startswith(start) or start.startswith(prefix) for prefix in GATE_PREFIXES):
        found.add(GATE)
    return found


def crates_outside(selected: Collection[str]) -> list[str]:
    """The crates that suites.toml assigns as a whole to other suites. Their tests needn't be compiled."""
    whole = [prefix for prefix in PREFIXES if prefix.endswith(" ")]
    return [prefix.strip() for prefix in whole if not suites_below(prefix) & set(selected)]


def with_tests(language: str) -> set[str]:
    """The suites that have tests in `rust` or in `python`."""
    is_python = language == "python"
    return {
        CORE,
        GATE,
        *(suite for prefix, suite in PREFIXES.items() if prefix.startswith(PYTHON) == is_python),
    }


def filterset(suites: Collection[str]) -> str:
    """The expression with which nextest selects the Rust tests of these suites."""
    # A prefix sorts after those that it overrides.
    expression = "all()" if CORE in suites else "none()"
    for prefix in sorted({*PREFIXES, *GATE_PREFIXES}):
        crate, start = prefix.split(" ", 1)
        if not prefix.startswith(PYTHON):
            operator = "|" if is_selected(prefix, suites) else "-"
            expression = f"({expression}) {operator} (package(={crate}) & test(/^{start}/))"
    return expression
