"""Compares the Python API reference with the package. It needs the frameworks of all integrations."""

import pkgutil
import re
from pathlib import Path


def test_each_name_in_the_api_reference_is_importable() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/python-api.md").read_text("utf-8")
    paths = []
    for section in page.split("\n## ")[1:]:
        # A section is either a module, or a subject within `snakepit`.
        module = heading[1] if (heading := re.match(r"`(snakepit\S+)`", section)) else "snakepit"
        paths += [f"{module}:{name}" for name in re.findall(r"(?m)^### `(?:\w+\.)?(\w+)`$", section)]
    assert {"snakepit:connect", "snakepit.errors:Refused"} < set(paths)
    for path in paths:
        pkgutil.resolve_name(path)
