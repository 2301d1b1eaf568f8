"""Finds tests by name in the source, so that only their programs are built or imported."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

_RUST_TEST = re.compile(r"#\[(?:tokio::)?test\b[^\]]*\]\s*(?:#\[[^\]]*\]\s*)*(?:async )?fn (\w+)")
_PYTHON_TEST = re.compile(r"^\s*(?:async )?def (test_\w+)", re.MULTILINE)


@dataclass(frozen=True, order=True)
class Program:
    """A test program: its package, and the option of Cargo that selects it."""

    package: str
    target: str


def rust_programs(root: Path, name: str) -> set[Program]:
    """The programs with a test whose full name contains `name`, as in `joins::machines`."""
    return {
        program
        for program, module, file in _rust_files(root)
        for test in _RUST_TEST.findall(file.read_text())
        if name in f"{module}::{test}" or name in f"{module}::tests::{test}"
    }


def python_files(root: Path, name: str) -> set[Path]:
    """The files whose path contains `name`, or that have a test whose name does."""
    tests = root / "python/tests"
    return {
        file
        for file in tests.rglob("test_*.py")
        if any(
            name in part for part in (*file.relative_to(tests).parts, *_PYTHON_TEST.findall(file.read_text()))
        )
    }


def cargo_options(programs: Sequence[Program]) -> list[str]:
    """Options that build these programs, with the features of a full run."""
    packages = {"snakepit-features", *(program.package for program in programs)}
    return [*(f"--package={package}" for package in sorted(packages)), *sorted({p.target for p in programs})]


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
