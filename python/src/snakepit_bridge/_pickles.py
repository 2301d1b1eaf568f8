"""Reads pickles of old clients, if the environment allows it."""

from __future__ import annotations

import os
from typing import Any, Final

from snakepit._values import _pickles
from snakepit.errors import Invalid

ALLOW: Final = "SNAKEPIT_ALLOW_PICKLE"


def loads(data: bytes) -> Any:
    """Read the lists and numbers of a pickle. Raises Invalid if it has anything else, or is not allowed."""
    if os.environ.get(ALLOW, "").lower() not in ("1", "true", "yes"):
        raise Invalid(
            f"a pickle is refused, because reading it could run code; {ALLOW}=1 allows lists and numbers"
        )
    return _pickles.loads(data)
