"""Check the manual's length, and that what pages link to or name in backticks exists."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = [
    *ROOT.glob("*.md"),
    *ROOT.glob("docs/**/*.md"),
    *ROOT.glob("proto/*.md"),
    ROOT / "python/README.md",
    *ROOT.glob("python/examples/*/*.md"),
]
WORDS_MAX = 85_000
ALERTS = ROOT / "packaging/monitoring/alerts.yaml"
# ARCHITECTURE.md names the files of a crate relative to these folders.
BASES = [
    "",
    "raft/group/src",
    "raft/machine/src",
    "node/daemon/src",
    "node/cli/src",
    "node/evidence/src",
    "node/pool/src",
    "storage/src",
    "proto/src",
]
TOP = re.compile(r"(raft|proto|storage|node|python|cluster-tests|scripts|docs|services|machine)/")


def main() -> int:
    """Print the problems; return 1 if there are any."""
    missing = [line for page in PAGES for line in _missing(page)]
    runbooks = re.findall(r"runbook: (\S+)", ALERTS.read_text())
    missing += [f"{ALERTS.name}: link {link}" for link in runbooks if not _exists(ROOT / "README.md", link)]
    for line in missing:
        sys.stderr.write(f"error: {line} does not exist\n")
    words = sum(map(_handwritten_words, PAGES))
    if words > WORDS_MAX:
        sys.stderr.write(f"error: the manual has {words:,} handwritten words, but may have {WORDS_MAX:,}\n")
    return 1 if missing or words > WORDS_MAX else 0


def _handwritten_words(page: Path) -> int:
    """Count like `wc -w`, so code blocks and the bars of tables count too.

    The manual is docs/ and the READMEs, without what is generated. The specifications in proto/, the
    changelog and the other pages in the root aren't part of it.
    """
    in_manual = page.is_relative_to(ROOT / "docs") or page.name == "README.md"
    if not in_manual or page.name in ("cli.md", "python-api.md"):
        return 0
    text = page.read_text()
    if page.name == "settings.md":  # only its tables are generated
        text = re.sub(r"(?m)^\|.*", "", text)
    return len(text.split())


def _missing(page: Path) -> Iterator[str]:
    text = page.read_text()
    for link in re.findall(r"\]\(([^):]+)\)", text):
        if not _exists(page, link):
            yield f"{page.relative_to(ROOT)}: link {link}"
    for name in re.findall(r"`([A-Za-z0-9_./-]+)`", text):
        if TOP.match(name) and not any((ROOT / base / name).exists() for base in BASES):
            yield f"{page.relative_to(ROOT)}: {name}"


def _exists(page: Path, link: str) -> bool:
    """Whether a link on a page leads to a file, and to a heading in it if it names one."""
    name, _, anchor = link.partition("#")
    target = page.parent / name if name else page
    return target.exists() and (not anchor or anchor in _anchors(target))


def _anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives to the headings of a page."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


if __name__ == "__main__":
    sys.exit(main())
