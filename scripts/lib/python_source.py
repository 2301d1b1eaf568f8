"""Finds the definitions of the Python package in its source.

Nothing is imported, so no framework must be installed, and the result is the same with each Python.
"""

from __future__ import annotations

import ast
import functools
import re
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "python/src"
Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """A function, a class, or the value of a constant, with its module."""

    module: str
    node: ast.AST


@functools.cache
def parse(module: str) -> ast.Module | None:
    """A module of the package; None for others, and for generated protobuf modules."""
    path = SOURCE.joinpath(*module.split("."))
    files = [file for file in (path / "__init__.py", path.with_suffix(".py")) if file.exists()]
    return ast.parse(files[0].read_text("utf-8")) if files and "._proto" not in module else None


def find(module: str, name: str) -> Definition | None:
    """What a name or a dotted name means in a module; None if the package does not define it."""
    first, dot, rest = name.partition(".")
    tree = parse(module)
    statements = [
        inner
        for node in (tree.body if tree else [])
        for inner in (node.body if isinstance(node, ast.If) else [node])
    ]
    # The last function of a name comes after its overloads.
    for node in reversed(statements):
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef() if node.name == name:
                return Definition(module, node)
            case ast.Assign([ast.Name(target)], value) | ast.AnnAssign(
                ast.Name(target), _, ast.expr() as value
            ):
                if target == name:
                    return (
                        find(module, value.id) if isinstance(value, ast.Name) else Definition(module, value)
                    )
            case ast.ImportFrom(str(source), names) if any(alias.name == first for alias in names):
                return find(f"{source}.{first}", rest) if dot else find(source, name)
    return None


def public_names(module: str) -> list[str]:
    """The names in `__all__`. Without it, the classes and functions that the module defines."""
    if names := find(module, "__all__"):
        return list(ast.literal_eval(ast.unparse(names.node)))
    tree = parse(module)
    assert tree is not None, module
    return [
        n.name for n in tree.body if isinstance(n, ast.ClassDef | Function) and not n.name.startswith("_")
    ]


def methods(kind: Definition) -> dict[str, list[Definition]]:
    """The methods of a class and of its bases in the package. Overloads come before their function."""
    assert isinstance(kind.node, ast.ClassDef)
    found: dict[str, list[Definition]] = {}
    for node in kind.node.body:
        if isinstance(node, Function):
            found.setdefault(node.name, []).append(Definition(kind.module, node))
    for base in kind.node.bases:
        if parent := find(kind.module, ast.unparse(base).partition("[")[0]):
            found |= {name: forms for name, forms in methods(parent).items() if name not in found}
    return found


def text_below(constant: Definition) -> str:
    """The docstring that follows an assignment."""
    tree = parse(constant.module)
    assert tree is not None
    [text] = (after for node, after in pairwise(tree.body) if getattr(node, "value", None) is constant.node)
    return str(ast.literal_eval(ast.unparse(text)))


def annotation(module: str, node: ast.AST) -> str:
    """A type, with the meanings of the aliases that programs cannot import instead of their names."""

    def meaning(name: re.Match[str]) -> str:
        alias = None if name[0] in public_names("snakepit") else find(module, name[0])
        is_alias = alias is not None and isinstance(alias.node, ast.BinOp | ast.Subscript)
        return annotation(alias.module, alias.node) if alias and is_alias else name[0]

    return re.sub(r"(?<![\w'.])\w[\w.]*", meaning, ast.unparse(node)).replace("'", '"')


def default(module: str, node: ast.AST) -> str:
    """A default value; `...` if it is no literal."""
    if isinstance(node, ast.Name | ast.Attribute) and (constant := find(module, ast.unparse(node))):
        return default(constant.module, constant.node)
    try:
        return repr(ast.literal_eval(ast.unparse(node))).replace("'", '"').replace("Ellipsis", "...")
    except ValueError:
        return "..."
