"""Tests of the imports between modules, including those that only type checkers see."""

from __future__ import annotations

import ast
from graphlib import TopologicalSorter
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "src"
# From the lowest to the highest. The first has the few modules that all layers need.
LAYERS = (
    {
        "errors",
        "_hidden_modules",
        "_installation",
        "_keywords",
        "_own_code",
        "_running",
        "_signals",
        "_stored_paths",
        "_text",
        "_threads",
        "_version",
    },
    {"verify"},
    {"_values"},
    {"_transport"},
    {"_tools"},
    {"_client"},
)
# The layers of `snakepit.worker`, from the highest to the lowest.
WORKER_LAYERS = (
    "__main__",
    "_process",
    "_check",
    "_worker",
    "_connection",
    "_scheduling",
    "_runner",
    "_execution",
    "_workflows",
    "_jobs",
    "_calls",
    "_wire",
    "_host",
    "_runtime",
)


def _name(path: Path) -> str:
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__")


MODULES = {_name(path): path for path in SOURCE.rglob("*.py") if "_proto" not in path.parts}


def _imports(module: str) -> set[str]:
    """The modules of this project that a module imports."""
    imported = set()
    for node in ast.walk(ast.parse(MODULES[module].read_text())):
        if isinstance(node, ast.Import):
            imported |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            # The verifier has relative imports, because it can be copied without the rest of the package.
            parent = module.rpartition(".")[0] if node.level else ""
            source = ".".join(filter(None, (parent, node.module)))
            names = {f"{source}.{alias.name}" for alias in node.names}
            imported |= names & set(MODULES) or {source}
    return imported & set(MODULES) - {module}


def test_there_are_no_circular_imports() -> None:
    # Raises CycleError, which names the modules of the circle.
    TopologicalSorter({module: _imports(module) for module in MODULES}).prepare()


def test_the_package_does_not_know_its_bridge() -> None:
    for module in MODULES:
        if module.partition(".")[0] == "snakepit":
            assert not {name for name in _imports(module) if name.startswith("snakepit_bridge")}, module


def _layer(module: str) -> int:
    """The place in `LAYERS`. All other parts are above them."""
    part = module.removeprefix("snakepit.").partition(".")[0]
    return next((place for place, parts in enumerate(LAYERS) if part in parts), len(LAYERS))


def test_no_layer_imports_a_higher_one() -> None:
    for module in MODULES:
        assert not {name for name in _imports(module) if _layer(name) > _layer(module)}, module


def test_no_layer_of_the_worker_imports_a_higher_one() -> None:
    modules = {name for name in MODULES if name.startswith("snakepit.worker.")}
    depth = {name: WORKER_LAYERS.index(name.split(".")[2]) for name in modules}
    for module in modules:
        assert not {name for name in _imports(module) & modules if depth[name] < depth[module]}, module


def test_only_public_modules_and_the_base_lie_at_the_top() -> None:
    names = {path.stem for path in SOURCE.glob("snakepit/_*.py")}
    assert names == {"__init__", *LAYERS[0]} - {"errors"}
