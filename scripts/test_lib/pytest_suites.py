"""A pytest plugin that selects suites. It imports no other files, whose packages may be missing."""

from __future__ import annotations

from pathlib import Path

import pytest

from . import suites

_TESTS = Path(__file__).resolve().parents[2] / "python/tests"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--suites`."""
    parser.addoption("--suites", type=lambda text: set(text.split(",")), help="names, separated by commas")


def _selected(config: pytest.Config) -> set[str] | None:
    """Without the option, pytest runs the core suite, or all tests in the paths that it is given."""
    has_paths = config.args_source is pytest.Config.ArgsSource.ARGS
    return config.getoption("suites") or (None if has_paths else {suites.CORE})


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip files and folders without a test of the selected suites."""
    selected = _selected(config)
    if selected is None or _TESTS not in collection_path.parents:
        return None
    start = f"{suites.PYTHON}{collection_path.relative_to(_TESTS)}{'/' if collection_path.is_dir() else '::'}"
    return None if suites.suites_below(start) & selected else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Drop the tests of other suites."""
    if selected := _selected(config):
        items[:] = [item for item in items if suites.is_selected(_id(item), selected)]


def _id(item: pytest.Item) -> str:
    return suites.PYTHON + item.nodeid.removeprefix("python/").removeprefix("tests/")
