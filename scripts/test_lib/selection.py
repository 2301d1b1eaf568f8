"""Finds tests by name in the source, so that only their programs are built or imported."""

from __future__ import annotations

import functools
import re
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from .suites import PYTHON

_RUST_TEST = re.compile(r"#\[(?:tokio::)?test\b[^\]]*\]\s*(?:#\[[^\]]*\]\s*)*(?:async )?fn (\w+)")
_PYTHON_TEST = re.compile(r"^\s*(?:async )?def (test_\w+)", re.MULTILINE)


@dataclass(frozen=True, order=True)
class Program:
    """A test program: its package, and the option of Cargo that selects it."""

    package: str
    target: str


@dataclass(frozen=True)
class Test:
    """A test: its id for `suites`, and its Rust program or Python file."""

    id: str
    place: Program | Path


def find(root: Path, name: str) -> list[Test]:
    """The tests that match. In Rust, `name` is part of the full name, as in `joins::machines`.

    In Python, it is part of the function's name, or of a folder or file in its path.
    """
    return [test for test, names in _all_tests(root) if any(name in each for each in names)]


@functools.cache
def _all_tests(root: Path) -> list[tuple[Test, tuple[str, ...]]]:
    """Each test, with the names by which it is found."""
    found: list[tuple[Test, tuple[str, ...]]] = []
    for program, module, file in _rust_files(root):
        for test in _tests_in(file):
            names = (f"{module}::{test}", f"{module}::tests::{test}")
            found.append((Test(f"{program.package} {module}::{test}", program), names))
    tests = root / "python/tests"
    for file in tests.rglob("test_*.py"):
        path = file.relative_to(tests)
        found += [(Test(f"{PYTHON}{path}::{test}", file), (*path.parts, test)) for test in _tests_in(file)]
    return found


def cargo_options(programs: Sequence[Program]) -> list[str]:
    """Options that build these programs, with the features of a full run."""
    packages = {"snakepit-features", *(program.package for program in programs)}
    return [*(f"--package={package}" for package in sorted(packages)), *sorted({p.target for p in programs})]


@functools.cache
def _tests_in(file: Path) -> list[str]:
    return (_RUST_TEST if file.suffix == ".rs" else _PYTHON_TEST).findall(file.read_text())


def _rust_files(root: Path) -> Iterator[tuple[Program, str, Path]]:
    """Each source file with its test program and its module. A crate has at most one program in `tests`."""
    for member in tomllib.loads((root / "Cargo.toml").read_text())["workspace"]["members"]:
        crate = root / member
        manifest = tomllib.loads((crate / "Cargo.toml").read_text())
        package = manifest["package"]["name"]
        targets = {crate / "src": "--lib" if (crate / "src/lib.rs").exists() else f"--bin={package}"}
        for main in crate.glob("tests/**/main.rs"):
            targets[main.parent] = f"--test={manifest.get('test', [{'name': main.parent.name}])[0]['name']}"
        for folder, target in targets.items():
            for file in folder.rglob("*.rs"):
                parts = file.relative_to(folder).with_suffix("").parts
                module = "::".join(part for part in parts if part != "mod")
                yield Program(package, target), module, file
                # A module `tests` may be in a file beside its parent.
                yield Program(package, target), module.removesuffix("_tests"), file
