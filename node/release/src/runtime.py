"""Describes this interpreter and its copy of the worker runtime, for environment.rs."""

import json
import os
import re
import sys
import sysconfig
from importlib import metadata, util
from pathlib import Path

links: dict[str, str] = {}
seen: set[str] = set()


def requirements(name: str) -> list[str]:
    """Those without markers. The others are extras, or not needed by workers."""
    needs = [it.replace(" ", "") for it in metadata.requires(name) or () if ";" not in it]
    return [it for it in needs if not re.match(r"uv\b(?!-)", it)]


def add(name: str) -> None:
    """Link a distribution and its dependencies. Of a shared namespace such as `google`, link the parts."""
    if name in seen:
        return
    seen.add(name)
    try:
        distribution = metadata.distribution(name)
    except metadata.PackageNotFoundError:
        sys.exit(f"it can import snakepit, but the package {name} is not installed")
    root = str(distribution.locate_file(""))
    for file in distribution.files or ():
        if file.parts[0] in ("..", "__pycache__") or file.suffix == ".pth":
            continue
        path = ""
        for part in file.parts:
            path = os.path.join(path, part)
            if "." in part or path in links or os.path.exists(os.path.join(root, path, "__init__.py")):
                break
        links[path] = os.path.abspath(os.path.join(root, path))
    for requirement in requirements(name):
        add(re.split(r"[^\w.-]", requirement)[0])


def minimums(name: str) -> list[str]:
    """The lower bounds in a distribution's requirements, with normalized names."""
    bounds = [re.match(r"([\w.-]+).*?[>~=]=([\d.]*\d)", it) for it in requirements(name)]
    return [f"{re.sub(r'[_.]', '-', it[1].lower())}>={it[2]}" for it in bounds if it]


spec = util.find_spec("snakepit")
if not spec or not spec.origin:
    sys.exit("it lacks Snakepit's Python package")
add("snakepit-cluster")
if util.find_spec("uvloop"):
    add("uvloop")
# An editable installation doesn't record its modules.
source = Path(spec.origin).absolute().parents[1]
links.update({it.name: str(it) for it in [source / "snakepit", *source.glob("snakepit_bridge*")]})
description = {
    "python_version": sysconfig.get_python_version(),
    "requirements": sorted(requirements("snakepit-cluster")),
    "indirect_requirements": sorted(it for name in seen - {"snakepit-cluster"} for it in minimums(name)),
    "executable": sys.executable,
    "base_executable": os.path.realpath(getattr(sys, "_base_executable", sys.executable)),
    "site_packages": sysconfig.get_path("purelib", "venv", {"base": "."}),
    "links": links,
}
sys.stdout.write("\n" + json.dumps(description))
