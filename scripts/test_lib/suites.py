"""Assigns every test to exactly one suite.

A test's id is `CRATE NAME` in Rust, and `python FILE::NAME` in Python, with the file below python/tests. The
longest prefix in suites.toml that matches the id decides. A test without one is in the core suite.
"""

from __future__ import annotations

import tomllib
from collections.abc import Collection
from pathlib import Path

CORE, SOAK, KUBERNETES = "core", "soak", "kubernetes"
EXTENDED = ("lint", "faults", "compat", "interop", "release")
PYTHON = "python "
PREFIXES: dict[str, str] = {
    f"{group} {prefix}": suite
    for suite, groups in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).items()
    for group, prefixes in groups.items()
    for prefix in prefixes
}


def prefix_of(test: str) -> str:
    """The prefix that decides the suite of a test; empty if there is none."""
    return max((prefix for prefix in PREFIXES if test.startswith(prefix)), key=len, default="")


def suite_of(test: str) -> str:
    """The suite of the test with this id."""
    return PREFIXES.get(prefix_of(test), CORE)


def suites_below(start: str) -> set[str]:
    """The suites that can have tests whose ids start with this text."""
    return {suite_of(start), *(suite for prefix, suite in PREFIXES.items() if prefix.startswith(start))}


def with_tests(language: str) -> set[str]:
    """The suites that have tests in `rust` or in `python`."""
    is_python = language == "python"
    return {CORE, *(suite for prefix, suite in PREFIXES.items() if prefix.startswith(PYTHON) == is_python)}


def filterset(suites: Collection[str]) -> str:
    """The expression with which nextest selects the Rust tests of these suites."""
    # A prefix sorts after those that it overrides.
    expression = "all()" if CORE in suites else "none()"
    for prefix, suite in sorted(PREFIXES.items()):
        crate, start = prefix.split(" ", 1)
        if not prefix.startswith(PYTHON):
            operator = "|" if suite in suites else "-"
            expression = f"({expression}) {operator} (package(={crate}) & test(/^{start}/))"
    return expression
