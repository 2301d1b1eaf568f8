"""Saves what has failed in a run, so that `scripts/test --failed` can repeat it with the same seed."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from .plans import PREPARATION
from .report import cases_of
from .stages import Result, Stage

# The exit codes with which the runners say that they ran to the end, and that tests have failed.
_PYTEST_FAILURES, _NEXTEST_FAILURES = 1, 100


def save(file: Path, stages: Sequence[Stage], results: Sequence[Result]) -> None:
    """Save the stages that have failed or could not run, and their preparation."""
    # These select the interpreter, and the sizes of tests.
    settings = {name: value for name, value in os.environ.items() if name.startswith("SNAKEPIT_")}
    kept: list[Stage] = []
    for stage, result in zip(stages, results, strict=True):
        is_missing = result.outcome == "not run" and not stage.is_optional
        if stage.name in PREPARATION or result.outcome == "FAILED" or is_missing:
            earlier = [other.name for other in kept]
            needs = [name for name in earlier if name in stage.needs or name in PREPARATION]
            command = [*stage.command, *_filter(result)]
            variables = {**settings, **stage.variables}
            kept.append(replace(stage, command=command, variables=variables, needs=needs, after=earlier))
    file.write_text(json.dumps([asdict(stage) for stage in kept], default=str))


def load(file: Path) -> list[Stage]:
    """The saved stages."""
    stages = [Stage(**fields) for fields in json.loads(file.read_text())]
    return [
        replace(stage, report=stage.report and Path(stage.report), stamp=stage.stamp and Path(stage.stamp))
        for stage in stages
    ]


def _filter(result: Result) -> list[str]:
    """The options that select a stage's failed tests. There are none if the stage failed in another way."""
    failed = [case.name.partition(" ")[2] for case in cases_of(result) if case.has_failed]
    if result.exit_code == _NEXTEST_FAILURES:
        return failed
    functions = sorted({name.partition("[")[0] for name in failed})
    # A file that can't be imported is reported under its module's name.
    are_functions = functions and all(re.fullmatch(r"test_\w+", name) for name in functions)
    return ["-k", " or ".join(functions)] if result.exit_code == _PYTEST_FAILURES and are_functions else []
