"""Checks that core and extended together select each test once, and that the gate selects what it lists."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Collection

from . import suites
from .plans import PYTEST, pytest_suites


def main() -> int:
    """Compare what nextest and pytest list with and without the selections. Returns 1 if they differ."""
    everything = _listed(None)
    selected = Counter([*_listed([suites.CORE]), *_listed(suites.EXTENDED)])
    problems = [
        f"{test} is in the suite {suites.suite_of(test)}, and is selected {selected[test]} times"
        for test in everything
        if selected[test] != (suites.suite_of(test) not in (suites.SOAK, suites.KUBERNETES))
    ]
    unused = suites.PREFIXES.keys() - map(suites.prefix_of, everything)
    problems += [f"suites.toml has the prefix {prefix!r}, which decides for no test" for prefix in unused]
    gated = [test for test in everything if suites.is_selected(test, [suites.GATE])]
    problems += [
        f"gate.toml has the prefix {prefix!r}, which selects no test of `extended`"
        for prefix in suites.GATE_PREFIXES
        if not any(test.startswith(prefix) for test in gated)
    ]
    problems += [f"the gate selects {test} wrongly" for test in set(gated) ^ set(_listed([suites.GATE]))]
    for problem in sorted(problems):
        print(f"error: {problem}")
    print("tests in each suite:", dict(Counter(map(suites.suite_of, everything))))
    return 1 if problems else 0


def _listed(names: Collection[str] | None) -> list[str]:
    """The ids of the tests that these suites run. With `None`, all tests, including ignored ones."""
    selection = ["--run-ignored=all"] if names is None else ["-E", suites.filterset(names)]
    rust = _output("cargo", "nextest", "list", "--locked", "--workspace", "--tests", "-Tjson", *selection)
    # Without rewritten assertions, pytest uses the bytecode that scripts/setup has compiled.
    collect = [*PYTEST, "--collect-only", "--assert=plain"]
    python = _output(*collect, *(pytest_suites(names) if names else ["tests"]), "--verbosity=-1")
    return [
        *(
            f"{program['package-name']} {name}"
            for program in json.loads(rust)["rust-suites"].values()
            for name, test in program["testcases"].items()
            if test["filter-match"]["status"] == "matches"
        ),
        *(
            suites.PYTHON + line.removeprefix("tests/")
            for line in python.splitlines()
            if line.startswith("tests/")
        ),
    ]


def _output(*command: str) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}error: `{' '.join(command)}` has failed")
    return done.stdout


if __name__ == "__main__":
    sys.exit(main())
