"""A pytest plugin that selects suites. It imports no other files, whose packages may be missing."""

from __future__ import annotations

from pathlib import Path

import pytest

from . import suites

_TESTS = Path(__file__).resolve().parents[2] / "python/tests"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--suites`."""
    parser.addoption("--suites", type=lambda text: set(text.split(",")), help="names, separated by commas")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip files and folders without a test of the selected suites."""
    if _TESTS not in collection_path.parents:
        return None
    start = f"{suites.PYTHON}{collection_path.relative_to(_TESTS)}{'/' if collection_path.is_dir() else '::'}"
    return None if suites.suites_below(start) & config.getoption("suites") else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Drop the tests of other suites."""
    selected = config.getoption("suites")
    items[:] = [
        item
        for item in items
        if suites.suite_of(suites.PYTHON + item.nodeid.removeprefix("tests/")) in selected
    ]
