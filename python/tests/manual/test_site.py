"""Tests of the site that mkdocs.yml describes. scripts/verify checks its links and its navigation."""

from __future__ import annotations

import re
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.console.conftest import browser  # noqa: F401
from tests.manual.examples import ROOT


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    build = [sys.executable, "-m", "mkdocs", "build", "--quiet", "--no-strict", "--site-dir", str(folder)]
    subprocess.run(build, cwd=ROOT, check=True)
    return folder


def structure(html: str) -> list[str]:
    return re.findall(r"</?(?:ul|ol|li|table|tr|td|pre|h[1-6])\b", html)


def test_pages_have_the_same_lists_and_tables_as_on_github(site: Path) -> None:
    github = MarkdownIt("commonmark").enable("table")
    for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")):
        name = str(page.relative_to(ROOT).with_suffix(".html")).replace("README", "index")
        [article] = re.findall(r"<article.*</article>", (site / name).read_text(), re.DOTALL)
        assert structure(article) == structure(github.render(page.read_text())), name


def test_nothing_is_loaded_from_other_hosts(site: Path) -> None:
    for page in site.rglob("*.html"):
        loaded = re.findall(r'<(?:link|script|img|iframe)\b[^>]*\b(?:href|src)="([^"]*)"', page.read_text())
        assert loaded, page
        assert [address for address in loaded if "//" in address] == [], page
    for styles in site.rglob("*.css"):
        assert not re.search(r"""@import|url\(["']?(https?:)?//""", styles.read_text()), styles


def test_links_to_source_files_show_their_text(site: Path) -> None:
    assert 'href="../../packaging/Containerfile.txt"' in (site / "docs/start/install.html").read_text()
    assert (site / "packaging/Containerfile.txt").read_text() == (
        ROOT / "packaging/Containerfile"
    ).read_text()


def test_the_search_finds_an_option_as_it_is_typed(site, browser):  # noqa: F811
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            page = browser.new_page()
            page.set_default_timeout(120_000)
            page.goto(f"http://127.0.0.1:{server.server_port}/index.html")
            page.get_by_placeholder("Search").press_sequentially("--keep-last")
            page.locator('.md-search-result a[href*="cli.html"][href*="var-append"]').wait_for(
                state="attached"
            )
        finally:
            server.shutdown()
