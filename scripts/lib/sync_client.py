"""Writes the Python client without asyncio from the one for asyncio. `--check` only compares them.

Each `_aio_NAME.py` in `snakepit/_client` produces `_NAME.py`, and so does `_transport/_aio_endpoints.py`. In
docstrings, a paragraph that begins with "With asyncio," is left out, and one that begins with "Without
asyncio," loses these words.
`_signatures.pyi` comes from `signatures.py`.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import signatures

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "python/src/snakepit/_client"
# They apply in this order.
REPLACEMENTS = (
    (r"(?s)\n\n +With asyncio,.*?(?=\n\n|\n +\"\"\")", ""),
    (r"\bawait | *@cancel_safe\n", ""),
    (r"\basync (?=(def|for|with)\b)", ""),
    (r"\basync(?=contextmanager\b)", ""),
    (r"\[(\w+) for \1 in (\w+)\]", r"list(\2)"),
    (r"\bAsync(?=[A-Z])|(?<=\bStop)Async|(?<=\bAbstract)Async|_async\b|(?<=\._)aio_", ""),
    (r"\b__a(enter|exit|iter|next)__\b", r"__\1__"),
    (r"\ba(close|next)\b", r"\1"),
    (r"\basyncio(?=\.sleep\b)", "time"),
    (r"\basyncio(?=\.Lock\b)", "threading"),
    # `finish` removes the imports that aren't used.
    (r"\nimport asyncio\b", "\nimport threading\nimport time"),
    (r",? for asyncio\b", ""),
)


def files() -> Iterator[tuple[Path, Path, str]]:
    """The source, the path and the text of each generated file."""
    for source in (*sorted(FOLDER.glob("_aio_*.py")), FOLDER.parent / "_transport/_aio_endpoints.py"):
        yield source, source.with_name(source.name.removeprefix("_aio")), convert(source)
    yield Path(signatures.__file__), FOLDER / "_signatures.pyi", signatures.text()


def convert(source: Path) -> str:
    """The text of a file without asyncio."""
    text = source.read_text()
    for pattern, replacement in REPLACEMENTS:
        text = re.sub(pattern, replacement, text)
    return re.sub(r"Without asyncio, (\w)", lambda match: match[1].upper(), text)


def finish(source: Path, target: Path, text: str) -> str:
    """The text of `target`, marked as generated and formatted."""
    text = f"# Generated from {source.name} by scripts/lib/{Path(__file__).name}. Do not edit.\n{text}"
    for command in (["check", "--select=I,F401", "--fix-only"], ["format"]):
        ruff = [sys.executable, "-m", "ruff", *command, "--quiet", f"--stdin-filename={target}"]
        text = subprocess.run(ruff, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout
    return text


def main() -> int:
    """Write or compare all files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if a file is out of date")
    check = parser.parse_args().check
    code = 0
    for source, target, draft in files():
        text = finish(source, target, draft)
        if not check:
            target.write_text(text)
        elif not target.exists() or target.read_text() != text:
            print(f"error: {target.relative_to(ROOT)} is out of date", file=sys.stderr)
            print(f"hint: edit {source.name}, and run scripts/lib/{Path(__file__).name}", file=sys.stderr)
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())
