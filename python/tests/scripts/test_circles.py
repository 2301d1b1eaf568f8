"""The check against circles of imports in Rust finds each form of them."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

CHECK = Path(__file__).parents[3] / "scripts/lib/check_circles.py"
A_USES_B = {"lib.rs": "mod a;\nmod b;\npub use a::A as First;", "a.rs": "use crate::b::B;\npub struct A;"}


def check(folder, files):
    folder.mkdir(exist_ok=True)
    (folder / "Cargo.toml").touch()
    for name, text in files.items():
        file = folder / "src" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text + "\n")
    return subprocess.run([sys.executable, CHECK, folder], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "files",
    [
        {"b.rs": "use super::a::A;"},
        {"b.rs": "use crate::{\n    Other,\n    a::{self, A},\n};"},
        {"b.rs": "fn f() -> crate::a::A {}"},
        {"b.rs": "use crate::First;"},
        {"b.rs": "use crate::A;", "lib.rs": "mod a;\nmod b;\npub use a::*;"},
        {"b.rs": "use crate::c::C;", "c/mod.rs": "pub use self::d::C;", "c/d.rs": "use crate::a::A;"},
        {"b.rs": 'const QUOTE: char = \'"\';\nuse super::a::A;\nconst TEXT: &str = "";'},
    ],
)
def test_a_circle_fails_and_names_its_files(tmp_path, files):
    result = check(tmp_path, A_USES_B | files)
    assert result.returncode == 1
    assert "a.rs" in result.stderr
    assert "b.rs" in result.stderr


@pytest.mark.parametrize(
    "files",
    [
        {"b.rs": "mod c;\nuse self::c::C;", "b/c.rs": "use super::B;"},
        {"b.rs": '/// See [`crate::a::A`].\nconst TEXT: &str = r#"" use crate::a::A;"#;'},
        {"b.rs": "#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}"},
        {"b.rs": "use other_crate::a::A;"},
    ],
)
def test_parents_texts_tests_and_other_crates_make_no_circle(tmp_path, files):
    result = check(tmp_path, A_USES_B | files)
    assert (result.returncode, result.stderr) == (0, "")


def test_folders_form_a_cycle_even_if_no_two_files_do(tmp_path):
    files = {
        "lib.rs": "mod a;\nmod b;",
        "a/mod.rs": "pub mod high;\npub mod low;",
        "a/high.rs": "use crate::b::low::B;",
        "a/low.rs": "pub struct A;",
        "b/mod.rs": "pub mod high;\npub mod low;",
        "b/high.rs": "use crate::a::low::A;",
        "b/low.rs": "pub struct B;",
    }
    result = check(tmp_path, files)
    assert result.returncode == 1
    assert "a/high.rs uses B from b/low.rs" in result.stderr
    assert "b/high.rs uses A from a/low.rs" in result.stderr


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({"backup.rs": "use crate::codec::Item;"}, ""),
        (
            {"codec.rs": "use crate::backup::Item;"},
            "codec.rs uses Item from backup.rs, which is in a higher layer",
        ),
        ({"unlisted.rs": ""}, "disagree about: unlisted"),
    ],
)
def test_every_module_has_a_layer_and_imports_only_lower_ones(tmp_path, files, problem):
    layers = runpy.run_path(str(CHECK))["LAYERS"]["storage"].split()
    result = check(tmp_path / "storage", {f"{layer}.rs": "" for layer in ["lib", *layers]} | files)
    assert result.returncode == (1 if problem else 0)
    assert problem in result.stderr
