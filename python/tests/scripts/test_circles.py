"""The check against circles of imports in Rust finds each form of them."""

import subprocess
import sys
from pathlib import Path

import pytest

CHECK = Path(__file__).parents[3] / "scripts/lib/check_circles.py"
A_USES_B = {"lib.rs": "mod a;\nmod b;\npub use a::A as First;", "a.rs": "use crate::b::B;\npub struct A;"}


def check(folder, files):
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
