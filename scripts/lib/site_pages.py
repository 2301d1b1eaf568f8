"""Hooks of MkDocs. They build the site from pages that are written to be read as files, as on GitHub."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

ROOT = Path(__file__).resolve().parents[2]
_LINK = re.compile(r"\]\(([^):#]+)[^):]*\)")
_ITEM = re.compile(r"(?:[-*]|\d+\.) +")
_FENCE = ("```", "~~~")
_MERMAID = "assets/javascripts/mermaid.min.js"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Lay the site out like the repository: docs/, the pages in the root, and all that they link to."""
    site = [file for file in files if file.src_dir != config.docs_dir]
    site.append(File.generated(config, _MERMAID, abs_src_path=_mermaid_path()))
    waiting = [*ROOT.glob("*.md"), *Path(config.docs_dir).rglob("*")]
    seen = set()
    while waiting:
        path = waiting.pop()
        # MkDocs reports a link to a missing file or to a folder.
        if path in seen or not path.is_file():
            continue
        seen.add(path)
        name = path.relative_to(ROOT).as_posix()
        # Browsers show a source file only if its name says that it is text.
        is_source = path.suffix != ".md" and not path.is_relative_to(config.docs_dir)
        target = f"{name}.txt" if is_source else None
        site.append(File(name, str(ROOT), config.site_dir, config.use_directory_urls, dest_uri=target))
        if path.suffix == ".md":
            waiting += [
                Path(os.path.normpath(path.parent / link)) for link in _LINK.findall(path.read_text())
            ]
    return Files(sorted(site, key=lambda file: file.src_uri))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Translate the Markdown of GitHub to that of MkDocs."""
    # A list of test data names almost every feature, and would push the manual down in the results.
    if page.file.src_uri.startswith("cluster-tests/"):
        page.meta["search"] = {"exclude": True}
    return "\n".join(_translated(markdown.splitlines()))


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Load our copy of Mermaid on pages with a diagram, before the theme would fetch one from a CDN."""
    if '<pre class="mermaid">' not in html:
        return html
    return f'{html}\n<script src="{get_relative_url(_MERMAID, page.url)}"></script>'


def _mermaid_path() -> str:
    if path := os.environ.get("SNAKEPIT_MERMAID"):
        return path
    message = "SNAKEPIT_MERMAID is not set; hint: build the site with scripts/site, which downloads Mermaid"
    raise PluginError(message)


def _translated(lines: list[str]) -> Iterator[str]:
    """MkDocs needs four spaces for each level of a list, and an empty line around the blocks in an item."""
    # The column at which the text of each open item begins.
    items: list[int] = []
    in_code = after_block = False
    previous = ""
    for line in lines:
        text = line.lstrip(" ")
        column = len(line) - len(text)
        item = None if in_code else _ITEM.match(text)
        if text and not in_code:
            was_in_list = bool(items)
            items = [start for start in items if start <= column]
            if item and previous and (after_block or not was_in_list):
                yield ""
            # A line after an empty one begins a further block of its item.
            after_block = not item and (after_block or not previous)
        if text.startswith(_FENCE):
            in_code = not in_code
        elif text.startswith("|") and not in_code:
            text = re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), text)
        yield " " * (4 * len(items) + column - max(items, default=0)) + text if text else ""
        if item:
            items.append(column + item.end())
        previous = text
