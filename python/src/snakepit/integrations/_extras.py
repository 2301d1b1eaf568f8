"""Says how to install a framework that is missing."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator


@contextlib.contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Add a hint to the error of an import that fails in the block."""
    try:
        yield
    except ImportError as error:
        error.add_note(f"hint: install the framework with: pip install 'snakepit-cluster[{extra}]'")
        raise
