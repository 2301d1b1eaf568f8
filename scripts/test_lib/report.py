"""The summary of a run, from the JUnit files of nextest and pytest."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from xml.etree import ElementTree

from .stages import Result

_SLOWEST = 20
_EXPECTED_SKIPS = (
    # No registry has a build of grpcio for a free-threaded Python, and compiling it takes too long.
    "no free-threaded Python with grpcio",
    # GitHub's machines have a newer C library than the container image.
    "the image needs wheels that were built on Debian 12 or older",
    # The suite of agent laws runs every case against every framework, and names the exceptions.
    "not for this framework: ",
)
# What `snakepit_cluster_tests::skip` prints.
_RUST_SKIP = re.compile(r"^skipped: (.*)", re.MULTILINE)


@dataclass(frozen=True)
class Case:
    """A test. `skip` is the reason why it did not run."""

    name: str
    seconds: float
    has_failed: bool
    skip: str | None


def summarise(results: Sequence[Result], names: Sequence[str], *, is_ci: bool = False) -> bool:
    """Print the summary. Returns whether all stages have passed, and a test has run for each name.

    In CI, a skipped test also fails the run, unless its reason is expected.
    """
    cases = [case for result in results for case in cases_of(result)]
    if len(cases) > _SLOWEST:
        print("\nThe slowest tests, in seconds:")
        for case in sorted(cases, key=lambda case: -case.seconds)[:_SLOWEST]:
            print(f"{case.seconds:7.1f}  {case.name}")
    print(f"\n{'Stage, in seconds':<28} {'began':>6} {'took':>6} {'CPU':>6} {'idle':>6}")
    for result in results:
        times = f"{result.began_s:6.0f} {result.duration_s:6.0f} {result.processor_s:6.0f}"
        print(f"{result.name:<28} {times} {result.idle_s:6.0f}  {result.outcome}")
    duration_s = max(result.began_s + result.duration_s for result in results)
    processor_s = sum(result.processor_s for result in results)
    print(f"{'all':<35} {duration_s:6.0f} {processor_s:6.0f}\n")
    failed = [case for case in cases if case.has_failed]
    skipped = [case for case in cases if case.skip is not None and not case.has_failed]
    for case in skipped:
        print(f"skipped: {case.name}: {case.skip}")
    for case in failed:
        print(f"FAILED: {case.name}")
    passed = [case.name for case in cases if not case.has_failed and case.skip is None]
    errors = [f"the stage {result.name} has failed" for result in results if result.outcome == "FAILED"]
    errors += [
        f"this test must run in CI: {case.name}"
        for case in skipped
        if is_ci and not str(case.skip).startswith(_EXPECTED_SKIPS)
    ]
    if idle := [name for name in names if not any(name.removesuffix(".py") in case for case in passed)]:
        errors.append(f"no test has run for {', '.join(idle)}")
    elif not passed and any(result.report for result in results):
        errors.append("no test has run for this selection")
    for error in errors:
        print(f"error: {error}")
    if cases:
        print(f"{len(passed)} passed, {len(failed)} failed, {len(skipped)} skipped")
    return not (failed or errors) and all(result.outcome in ("passed", "postponed") for result in results)


def cases_of(result: Result) -> list[Case]:
    """The tests that a stage has reported."""
    if not result.report:
        return []
    return [_case(element) for element in ElementTree.parse(result.report).iter("testcase")]  # noqa: S314


def _case(element: ElementTree.Element) -> Case:
    skipped = element.find("skipped")
    printed = _RUST_SKIP.search(element.findtext("system-out", ""))
    return Case(
        name=f"{element.get('classname')} {element.get('name')}",
        seconds=float(element.get("time", "0")),
        has_failed=any(element.find(tag) is not None for tag in ("failure", "error")),
        skip=skipped.get("message", "") if skipped is not None else printed[1] if printed else None,
    )
