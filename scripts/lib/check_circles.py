"""Check that Rust modules have no import cycles, and that the daemon and the storage respect their layers.

usage: check_circles.py [FOLDER…]

A file depends on the file that defines a name which it uses, also if a `use` in another file passes the name
on. Among sibling modules, a folder counts as one unit with all its files. A module may use the modules that
enclose it, so these dependencies do not count. Neither does test code.
"""

import re
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise, takewhile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ["proto", "storage", "raft", "node", "cluster-tests"]
# The top-level modules of a crate, highest layer first. Each may import only those after it.
LAYERS = {
    "node/daemon": """
        run web ops services calls runner transactions dispatch tools jobs retention gate replica
        messages request peers listen telemetry system quota failure tasks locks
    """,
    "storage": """
        restore removal backup base memory loss state_store log_store fold job_changes traits snapshot segment
        replay head codec lineage identity tree records file_store wal rocks temporary priority
        sha256 sync error
    """,
}
# A path from the root of a crate, such as ("calls", "accept").
Name = tuple[str, ...]

TEXTS = re.compile(r'//[^\n]*|\br(#*)".*?"\1|"(?:\\.|[^"\\])*"|\'(?:\\.|[^\'\\])\'', re.DOTALL)
TESTS = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{.*?^\}", re.DOTALL | re.MULTILINE)
USE = re.compile(r"\buse ([^;]+);")
PATH = re.compile(r"(?<![\w:])\w+(?:::\w+)+")


def main(folders: list[str]) -> int:
    """Print the problems; return 1 if there are any."""
    sources = sorted(
        manifest.parent / "src" for folder in folders for manifest in Path(folder).rglob("Cargo.toml")
    )
    found = [problem for source in sources for problem in problems(source)]
    for problem in found:
        sys.stderr.write(f"error: {problem}\n")
    if found:
        sys.stderr.write("hint: move what both need into a module of its own, or into their parent\n")
    return 1 if found else 0


def problems(source: Path) -> Iterator[str]:
    """Describe the imports of one crate that go up a layer or form a cycle."""
    crate = Crate(source)
    layers = next((order.split() for name, order in LAYERS.items() if source.match(f"{name}/src")), [])
    if layers and (unlisted := {module[0] for module in crate.files if module} ^ set(layers)):
        yield f"LAYERS and {source} disagree about: {', '.join(sorted(unlisted))}"
        return
    uses: dict[Name, dict[Name, str]] = {}
    for module, file in crate.files.items():
        for home, name in crate.dependencies(module).items():
            depth = _shared_depth(module, home)
            reason = f"{file.relative_to(source)} uses {name} from {crate.files[home].relative_to(source)}"
            if depth == 0 and module and layers and layers.index(home[0]) < layers.index(module[0]):
                yield f"in {source}, {reason}, which is in a higher layer"
            elif depth < len(module):
                uses.setdefault(module[: depth + 1], {}).setdefault(home[: depth + 1], reason)
    while True:
        try:
            TopologicalSorter(uses).prepare()
        except CycleError as error:
            cycle: list[Name] = error.args[1][::-1]
            yield f"import cycle in {source}: " + "; ".join(
                uses[user][used] for user, used in pairwise(cycle)
            )
            del uses[cycle[0]][cycle[1]]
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


def _shared_depth(one: Name, other: Name) -> int:
    """Return how many leading parts two paths have in common."""
    return len(list(takewhile(lambda parts: parts[0] == parts[1], zip(one, other, strict=False))))


def _module(file: Path) -> Name:
    is_root = file.stem == "mod" or str(file) == "lib.rs"
    return file.parent.parts if is_root else file.with_suffix("").parts


def _is_test(file: Path) -> bool:
    return any(part.endswith("tests") for part in file.with_suffix("").parts)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or [str(ROOT / folder) for folder in FOLDERS]))
