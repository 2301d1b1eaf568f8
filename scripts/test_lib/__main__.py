"""Runs the core suite, other suites, or the tests with a NAME in their function or file.

suites:
  core      the default: unit, state machine, storage and API tests, and the main journeys on real nodes
  lint      formats, lints, types, links, generated files, and the coverage of the suites
  faults    crashes, partitions, membership changes, stress tests and the simulation
  compat    recorded data, programs and interfaces of earlier releases
  interop   frameworks, other clients, browsers and proxies
  release   the packages, and the examples of the manual
  extended  the five above
  all       core and extended; `rust` and `python` run their tests in one language
  soak      longer and reseeded variants, and a cluster with nodes of the previous release
  kubernetes  the manual's commands on a real Kubernetes; in none of the above
"""

from __future__ import annotations

import argparse
import os
import random
import re
import sys

from . import report, selection
from .plans import LOGS, ROOT, TARGET, plan
from .stages import run
from .suites import CORE, EXTENDED, KUBERNETES, SOAK

_LANGUAGES = ("rust", "python")
_SUITES = {
    **{suite: {suite} for suite in (CORE, *EXTENDED, SOAK, KUBERNETES)},
    "extended": {*EXTENDED},
    "all": {CORE, *EXTENDED},
    **{language: {CORE, *EXTENDED} for language in _LANGUAGES},
}
_FIXED_SEED = 1


def main() -> int:
    """Run the stages; return 0 if all have passed."""
    parser = argparse.ArgumentParser(
        prog="scripts/test", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("words", nargs="*", metavar="SUITE | NAME", help="a suite's name takes precedence")
    words: list[str] = parser.parse_args().words or [CORE]
    languages = [word for word in words if word in _LANGUAGES]
    if languages and len(words) > 1:
        parser.error(f"{languages[0]} must stand alone")
    selected = {suite for word in words for suite in _SUITES.get(word, ())}
    names = [word for word in words if word not in _SUITES]
    for name in names:
        if not re.fullmatch(r"[\w:.]+", name) or not selection.find(ROOT, name):
            parser.error(f"no suite or test matches {name!r}; hint: give a part of a test's function or file")
    seed = int(
        os.environ.get("SNAKEPIT_SEED") or (random.getrandbits(31) if SOAK in selected else _FIXED_SEED)
    )
    print(f"SNAKEPIT_SEED={seed}", flush=True)
    os.environ["SNAKEPIT_PACKAGES"] = str(TARGET / "packages")
    is_ci = bool(os.environ.get("CI"))
    if is_ci:
        # Nothing is compiled a second time there.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
    LOGS.mkdir(parents=True, exist_ok=True)
    results = run(plan(selected, languages or _LANGUAGES, names, seed), LOGS)
    return 0 if report.summarise(results, names, is_ci=is_ci) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
