"""Finds the console, and the parts of its pages."""

from __future__ import annotations

from playwright.sync_api import Page

from snakepit import LocalCluster


def console(cluster: LocalCluster, node: int = 1) -> str:
    """The address of a node's console."""
    return cluster.mcp_urls[node - 1].removesuffix("/mcp")


def cell(page: Page, row: str, column: str):
    """A cell in the row whose first cell has this text."""
    first = page.locator("td:first-child").get_by_text(row, exact=True)
    return page.locator("tr").filter(has=first).locator(f'td[data-label="{column}"]')


def column(page: Page, name: str):
    """All cells of a column."""
    return page.locator(f'td[data-label="{name}"]')
