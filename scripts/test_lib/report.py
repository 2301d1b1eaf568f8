"""The summary of a run, from the JUnit files of nextest and pytest."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from .stages import Result

_SLOWEST = 20
# What `snakepit_cluster_tests::skip` prints.
_RUST_SKIP = re.compile(r"^skipped: (.*)", re.MULTILINE)


@dataclass(frozen=True)
class Case:
    """A test. `skip` is the reason why it did not run."""

    name: str
    seconds: float
    has_failed: bool
    skip: str | None


def read_cases(file: Path) -> list[Case]:
    """The tests in a JUnit file; none if it is missing."""
    if not file.exists():
        return []
    return [_case(element) for element in ElementTree.parse(file).iter("testcase")]  # noqa: S314


def summarise(results: Sequence[Result], cases: Sequence[Case], names: Sequence[str]) -> bool:
    """Print the summary. Returns whether all stages have passed, and a test has run for each name."""
    if len(cases) > _SLOWEST:
        print("\nThe slowest tests, in seconds:")
        for case in sorted(cases, key=lambda case: -case.seconds)[:_SLOWEST]:
            print(f"{case.seconds:7.1f}  {case.name}")
    print(f"\n{'Stage, in seconds':<18} {'began':>6} {'took':>6} {'processor':>9}")
    for result in results:
        times = f"{result.began_s:6.0f} {result.duration_s:6.0f} {result.processor_s:9.0f}"
        print(f"{result.name:<18} {times}  {result.outcome}")
    print(f"{'all':<25} {max(result.began_s + result.duration_s for result in results):6.0f}\n")
    failed = [case for case in cases if case.has_failed]
    skipped = [case for case in cases if case.skip is not None and not case.has_failed]
    for case in skipped:
        print(f"skipped: {case.name}: {case.skip}")
    for case in failed:
        print(f"FAILED: {case.name}")
    passed = [case.name for case in cases if not case.has_failed and case.skip is None]
    print(f"{len(passed)} passed, {len(failed)} failed, {len(skipped)} skipped")
    idle = [name for name in names if not any(name.removesuffix(".py") in case for case in passed)]
    if stages := [result.name for result in results if result.outcome == "FAILED"]:
        print(f"error: these stages have failed: {', '.join(stages)}")
    elif idle or not passed:
        print(f"error: no test has run for {', '.join(idle) or 'this selection'}")
    return bool(passed) and not (failed or idle) and all(result.outcome == "passed" for result in results)


def _case(element: ElementTree.Element) -> Case:
    skipped = element.find("skipped")
    printed = _RUST_SKIP.search(element.findtext("system-out", ""))
    return Case(
        name=f"{element.get('classname')} {element.get('name')}",
        seconds=float(element.get("time", "0")),
        has_failed=any(element.find(tag) is not None for tag in ("failure", "error")),
        skip=skipped.get("message", "") if skipped is not None else printed[1] if printed else None,
    )
