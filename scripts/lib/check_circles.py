"""Check that Rust files import each other in a circle only as parent and child.

usage: check_circles.py [FOLDER…]

A file depends on the file that defines a name which it uses, also if a `use` in another file passes the name
on. A module may use the modules around it, so these dependencies do not count. Neither does test code.
"""

import re
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ["proto", "storage", "raft", "node", "cluster-tests"]
# A path from the root of a crate, such as ("router", "call").
Name = tuple[str, ...]

TEXTS = re.compile(r'//[^\n]*|\br(#*)".*?"\1|"(?:\\.|[^"\\])*"|\'(?:\\.|[^\'\\])\'', re.DOTALL)
TESTS = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{.*?^\}", re.DOTALL | re.MULTILINE)
USE = re.compile(r"\buse ([^;]+);")
PATH = re.compile(r"(?<![\w:])\w+(?:::\w+)+")


def main(folders: list[str]) -> int:
    """Print the circles; return 1 if there are any."""
    sources = sorted(
        manifest.parent / "src" for folder in folders for manifest in Path(folder).rglob("Cargo.toml")
    )
    found = [circle for source in sources for circle in circles(source)]
    for circle in found:
        sys.stderr.write(f"error: these files import each other: {circle}\n")
    if found:
        sys.stderr.write("hint: move what both need into a file of its own, or into their parent\n")
    return 1 if found else 0


def circles(source: Path) -> Iterator[str]:
    """Describe the circles among the files of one crate."""
    crate = Crate(source)
    uses = {module: crate.dependencies(module) for module in crate.files}
    while True:
        try:
            TopologicalSorter(uses).prepare()
        except CycleError as error:
            circle: list[Name] = error.args[1][::-1]
            steps = [
                f"{crate.files[used].relative_to(source)} ({uses[user][used]})"
                for user, used in pairwise(circle)
            ]
            yield " -> ".join([str(crate.files[circle[0]]), *steps])
            del uses[circle[0]][circle[1]]
        else:
            return


class Crate:
    """The modules of a crate that have a file, and the names that they import."""

    def __init__(self, source: Path) -> None:
        files = [file for file in sorted(source.rglob("*.rs")) if not _is_test(file.relative_to(source))]
        self.files = {_module(file.relative_to(source)): file for file in files}
        self.code = {
            module: TESTS.sub("", TEXTS.sub("", file.read_text())) for module, file in self.files.items()
        }
        self.imports = {
            module: [item for tree in USE.findall(code) for item in _imported(tree)]
            for module, code in self.code.items()
        }

    def dependencies(self, module: Name) -> dict[Name, str]:
        """Return the modules that this one uses, each with a name that it takes from there."""
        paths = [path for _, path in self.imports[module]]
        paths += [tuple(path.split("::")) for path in PATH.findall(USE.sub("", self.code[module]))]
        homes = ((self._home(module, path), path[-1]) for path in paths)
        return {home: name for home, name in homes if home is not None and home != module[: len(home)]}

    def _home(self, module: Name, path: Name, depth: int = 0) -> Name | None:
        """Return the module that defines a path. `None` means another crate."""
        if not path or depth > 20:
            return module
        first, rest = path[0], path[1:]
        known = {"crate": (), "super": module[:-1], "self": module}.get(first, (*module, first))
        if known in self.files:
            return self._home(known, rest, depth + 1)
        for name, target in self.imports[module]:
            if name == first != target[0]:
                return self._home(module, target + rest, depth + 1)
        for name, target in self.imports[module]:
            if name == "*" and self._defines((*module, target[-1]), first):
                return self._home((*module, target[-1]), path, depth + 1)
        return module if depth else None

    def _defines(self, module: Name, name: str) -> bool:
        return (
            re.search(rf"^pub\S* (use [^;]*\b|(\w+ )+){name}\b", self.code.get(module, ""), re.MULTILINE)
            is not None
        )


def _imported(tree: str) -> Iterator[tuple[str, Name]]:
    """Return the names that a `use` binds, with their paths."""
    prefixes: list[Name] = [()]
    for text, end in re.findall(r"([^{},]*)([{},]|$)", tree):
        words, _, alias = text.partition(" as ")
        path = prefixes[-1] + tuple(re.findall(r"\w+", words))
        if end == "{":
            prefixes.append(path)
            continue
        if text.strip():
            path = path[:-1] if path[-1] == "self" and len(path) > 1 else path
            yield "*" if "*" in words else alias.strip() or path[-1], path
        if end == "}":
            prefixes.pop()


def _module(file: Path) -> Name:
    is_root = file.stem == "mod" or str(file) == "lib.rs"
    return file.parent.parts if is_root else file.with_suffix("").parts


def _is_test(file: Path) -> bool:
    return any(part.endswith("tests") for part in file.with_suffix("").parts)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or [str(ROOT / folder) for folder in FOLDERS]))
