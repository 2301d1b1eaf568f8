"""CI's cache of compiled dependencies, with Cargo and a project that has one dependency."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[3]
# Snakepit depends on this crate too, so it is already downloaded.
MANIFEST = '[package]\nname = "app"\nversion = "1.0.0"\nedition = "2024"\n[dependencies]\nitoa = "1"\n'


def run_in_clone(folder: Path, number: int, settings: str = ":") -> list[str]:
    """Build and run a fresh clone as CI does. Returns the crates that were compiled."""
    clone = folder / f"clone-{number}"
    (clone / "src").mkdir(parents=True)
    (clone / "Cargo.toml").write_text(MANIFEST)
    (clone / "src/main.rs").write_text(
        f'fn main() {{ print!("{{}}", itoa::Buffer::new().format({number})) }}'
    )
    # Cargo would take any earlier build of these files for fresh.
    for file in ("Cargo.toml", "src/main.rs"):
        os.utime(clone / file, (1, 1))
    steps = "restore_dependencies; cargo run --offline --color=never; save_dependencies"
    command = ["bash", "-c", f'. scripts/lib.sh; cd "$0"; {settings}; {steps}', str(clone)]
    environment = os.environ | {"XDG_CACHE_HOME": str(folder), "CARGO_TARGET_DIR": str(clone / "target")}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, str(number)), done.stderr
    return [line.split()[1] for line in done.stderr.splitlines() if "Compiling" in line]


def archives(folder: Path) -> list[Path]:
    return [file for file in (folder / "snakepit").iterdir() if file.suffix != ".lock"]


def test_another_clone_reuses_only_the_dependencies(tmp_path: Path) -> None:
    assert run_in_clone(tmp_path, 1) == ["itoa", "app"]
    assert run_in_clone(tmp_path, 2) == ["app"]
    assert run_in_clone(tmp_path, 3, "export RUSTFLAGS=--cfg=other") == ["itoa", "app"]


def test_the_cache_recovers_from_damage_and_stays_bounded(tmp_path: Path) -> None:
    run_in_clone(tmp_path, 1)
    [archive] = archives(tmp_path)
    os.truncate(archive, archive.stat().st_size // 2 + 1)
    assert run_in_clone(tmp_path, 2) == ["itoa", "app"]
    archive.rename(archive.with_name("dependencies-of-another-compiler.tar"))
    assert run_in_clone(tmp_path, 3) == ["itoa", "app"]
    assert archives(tmp_path) == [archive]
    assert run_in_clone(tmp_path, 4, "dependencies_mib_max=0") == ["app"]
    assert archives(tmp_path) == []
