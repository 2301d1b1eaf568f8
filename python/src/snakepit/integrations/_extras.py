"""Says how to install a framework that is missing or too old."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Iterator
from typing import Final

# The same as in pyproject.toml. Hints name these packages, because no index has this one with its extras.
REQUIREMENTS: Final = {
    "ai-sdk": ("starlette>=0.49.1,<2",),
    "fastmcp": ("fastmcp>=3,<5", "py-key-value-aio>=0.4.4,<1"),
    "google-adk": ("google-adk>=2,<3",),
    "langgraph": ("langgraph>=1.0.1,<2", "langgraph-checkpoint>=3,<5"),
    "openai-agents": ("openai-agents>=0.8,<1",),
    "pydantic-ai": ("pydantic-ai-slim>=2.84,<3",),
}


@contextlib.contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Add a hint to the error of an import that fails in the block."""
    try:
        yield
    except ImportError as error:
        error.add_note(f"hint: install the framework with: pip install {shlex.join(REQUIREMENTS[extra])}")
        raise


def require_minimum(extra: str, installed: str) -> None:
    """Raise ImportError if the main package of an extra is older than its minimum."""
    package, _, minimum = REQUIREMENTS[extra][0].partition(",")[0].partition(">=")
    if _numbers(installed) < _numbers(minimum):
        raise ImportError(f"Snakepit needs {package} {minimum} or later, but {installed} is installed")


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
