"""Tests of the site that mkdocs.yml describes. scripts/verify checks its links and its navigation."""

from __future__ import annotations

import re
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from markdown_it import MarkdownIt
from playwright.sync_api import expect

from tests.console.conftest import browser  # noqa: F401
from tests.manual.examples import ROOT, pages

DIAGRAM = re.compile(r"^ *```mermaid$", re.MULTILINE)
# The theme draws each diagram into a closed shadow root, which a test could not inspect.
OPEN_SHADOW_ROOTS = """
const attachShadow = Element.prototype.attachShadow;
Element.prototype.attachShadow = function () { return attachShadow.call(this, { mode: "open" }); };
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    build = [ROOT / "scripts/site", "build", "--quiet", "--no-strict", "--site-dir", folder]
    subprocess.run(build, check=True)
    return folder


@pytest.fixture(scope="module")
def address(site: Path) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def html_name(page: str) -> str:
    return str(Path(page).with_suffix(".html")).replace("README", "index")


def structure(html: str) -> list[str]:
    return re.findall(r"</?(?:ul|ol|li|table|tr|td|pre|h[1-6])\b", html)


def test_pages_have_the_same_lists_and_tables_as_on_github(site: Path) -> None:
    github = MarkdownIt("commonmark").enable("table")
    for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("proto/*.md")):
        name = html_name(str(page.relative_to(ROOT)))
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
    assert 'href="../../packaging/Containerfile.txt"' in (site / "docs/operations/remote.html").read_text()
    assert (site / "packaging/Containerfile.txt").read_text() == (
        ROOT / "packaging/Containerfile"
    ).read_text()


def test_the_search_finds_an_option_as_it_is_typed(address, browser):  # noqa: F811
    page = browser.new_page()
    page.set_default_timeout(120_000)
    page.goto(f"{address}index.html")
    page.get_by_placeholder("Search").press_sequentially("--detach")
    page.locator('.md-search-result a[href*="cli.html"][href*="cluster-up"]').wait_for(state="attached")


def test_all_diagrams_render_without_other_hosts(site, address, browser):  # noqa: F811
    counts = {name: len(DIAGRAM.findall((ROOT / name).read_text())) for name in pages()}
    assert any(counts.values())
    problems = []

    def block_request(route) -> None:
        problems.append(f"request to {route.request.url}")
        route.abort()

    page = browser.new_page()
    page.add_init_script(OPEN_SHADOW_ROOTS)
    page.route(lambda url: not url.startswith(address), block_request)
    page.on("pageerror", lambda error: problems.append(error.message))
    for name, count in counts.items():
        # Mermaid is large, so pages without a diagram must not load it.
        assert ("mermaid.min.js" in (site / html_name(name)).read_text()) == (count > 0), name
        if count:
            page.goto(address + html_name(name))
            drawn = page.locator("article div.mermaid svg[aria-roledescription]")
            expect(drawn, f"a diagram of {name} does not render").to_have_count(count)
            assert not problems, name
    page.close()
