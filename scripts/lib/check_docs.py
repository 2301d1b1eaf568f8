"""Check that all files, folders and headings exist that the pages link to or name in backticks."""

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
    """Print missing files; return 1 if there are any."""
    missing = [line for page in PAGES for line in _missing(page)]
    runbooks = re.findall(r"runbook: (\S+)", ALERTS.read_text())
    missing += [f"{ALERTS.name}: link {link}" for link in runbooks if not _exists(ROOT / "README.md", link)]
    for line in missing:
        sys.stderr.write(f"error: {line} does not exist\n")
    return 1 if missing else 0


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
