"""Fails a run in CI if it skips a test for a reason that is not on the list."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

ALLOWED = Path(__file__).parents[3] / "scripts/lib/allowed_skips.txt"


def guard(config: pytest.Config, allowed: Path = ALLOWED) -> None:
    """Watch the skips of this run, if the variable CI is set."""
    # The first process of pytest-xdist gets the reports of all others.
    if os.environ.get("CI") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Guard(allowed))


class _Guard:
    def __init__(self, allowed: Path) -> None:
        self._path = allowed
        # A source distribution has the tests, but not the list.
        lines = [line.strip() for line in allowed.read_text().splitlines()] if allowed.exists() else []
        self._allowed = tuple(line for line in lines if line and not line.startswith("#"))
        self._refused: dict[str, str] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._check(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._check(report)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._refused and session.exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._refused:
            return
        terminalreporter.section("skips that fail the run, because CI is set", red=True)
        for test, reason in sorted(self._refused.items()):
            terminalreporter.line(f"{test}: {reason}")
        terminalreporter.line(f"hint: give these tests what they need, or add the reason to {self._path}")

    def _check(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if not report.skipped:
            return
        # An expected failure also counts as skipped, and has its reason in another place.
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else getattr(report, "wasxfail", "")
        reason = reason.removeprefix("Skipped: ")
        if not reason.startswith(self._allowed):
            self._refused[report.nodeid] = reason
