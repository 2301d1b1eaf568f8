"""Runs the core suite, other suites, or the tests with a NAME in their function or file.

suites:
  core      the default: tests that take under a second, and the main journeys on real nodes
  slow      longer tests that need nothing more, and the unit tests of the daemon, the CLI and the admin crate
  lint      formats, lints, types, links, generated files, and the coverage of the suites
  faults    crashes, partitions, membership changes, stress tests and the simulation
  compat    the data of every release, the examples of the previous one, and the interfaces
  interop   frameworks, other clients, browsers and proxies
  release   the packages, and the examples of the manual
  extended  the six above
  checks    the part of lint that needs no build
  gate      the part of extended that CI runs, after checks, core and slow
  all       core and extended; `rust` and `python` run their tests in one language
  soak      longer and reseeded variants, and a cluster with nodes of the previous release
  kubernetes  the manual's commands on a real Kubernetes; in none of the above
"""

from __future__ import annotations

import argparse
import math
import os
import random
import re
import sys

from . import failures, report, selection
from .plans import LOGS, ROOT, TARGET, plan
from .stages import Stage, busy_s, run
from .suites import CHECKS, CORE, EXTENDED, GATE, KUBERNETES, SOAK

_LANGUAGES = ("rust", "python")
_SUITES = {
    **{suite: {suite} for suite in (CORE, *EXTENDED, CHECKS, GATE, SOAK, KUBERNETES)},
    "extended": {*EXTENDED},
    "all": {CORE, *EXTENDED},
    **{language: {CORE, *EXTENDED} for language in _LANGUAGES},
}
_FIXED_SEED = 1
_FAILED = LOGS / "failed.json"


def main() -> int:
    """Run the stages; return 0 if all have passed."""
    parser = argparse.ArgumentParser(
        prog="scripts/test", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("words", nargs="*", metavar="SUITE | NAME", help="a suite's name takes precedence")
    add = parser.add_argument
    add("--failed", action="store_true", help="repeat what failed in the last run that had failures")
    add("--stress", action="store_true", help="repeat the named tests, and suspend their processes at random")
    add("--minutes", type=float, default=math.inf, metavar="N", help="time budget of soak or --stress")
    options = parser.parse_intermixed_args()
    if options.minutes <= 0 or (options.minutes < math.inf and not (options.stress or SOAK in options.words)):
        parser.error("--minutes needs a positive number, and soak or --stress")
    if options.failed and (options.words or options.stress):
        parser.error("--failed must stand alone")
    if options.failed and not _FAILED.exists():
        parser.error("no failure is on record")
    names = [word for word in options.words if word not in _SUITES]
    if options.stress and (not names or names != options.words):
        parser.error("--stress needs the names of tests, and takes no suite")
    if options.failed:
        stages = failures.load(_FAILED)
    else:
        stages = _plan(parser, options.words or [CORE], names, stress=options.stress)
    os.environ["SNAKEPIT_PACKAGES"] = str(TARGET / "packages")
    is_ci = bool(os.environ.get("CI"))
    if is_ci:
        # Nothing is compiled a second time there.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
    LOGS.mkdir(parents=True, exist_ok=True)
    busy_before_s = busy_s()
    results = run(stages, LOGS, options.minutes * 60)
    has_passed = report.summarise(results, names, is_ci=is_ci)
    # The stages' own times lack detached nodes.
    print(f"{(busy_s() - busy_before_s) / 60:.1f} CPU minutes on the whole machine")
    if any(result.outcome == "FAILED" for result in results):
        failures.save(_FAILED, stages, results)
        print("hint: scripts/test --failed repeats what has failed")
    elif options.failed and has_passed:
        _FAILED.unlink()
    return 0 if has_passed else 1


def _plan(
    parser: argparse.ArgumentParser, words: list[str], names: list[str], *, stress: bool
) -> list[Stage]:
    languages = [word for word in words if word in _LANGUAGES]
    if languages and len(words) > 1:
        parser.error(f"{languages[0]} must stand alone")
    selected = {suite for word in words for suite in _SUITES.get(word, ())}
    for name in names:
        if not re.fullmatch(r"[\w:.]+", name) or not selection.find(ROOT, name):
            parser.error(f"no suite or test matches {name!r}; hint: give a part of a test's function or file")
    default_seed = random.getrandbits(31) if stress or SOAK in selected else _FIXED_SEED
    seed = int(os.environ.get("SNAKEPIT_SEED") or default_seed)
    print(f"SNAKEPIT_SEED={seed}", flush=True)
    return plan(selected, languages or _LANGUAGES, names, seed, stress=stress)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
