"""A plain tool that writes what it has read long before."""

from __future__ import annotations

import time

from snakepit import Session, tool


@tool("Double `n`.")
def double(session: Session) -> int:
    """Read `n`, create `has_read`, wait until `go` exists, and set `n` twice."""
    result = 2 * session["n"]
    session["has_read"] = True
    while "go" not in session:
        time.sleep(0.01)
    session.set("n", result)
    session.set("n", result)
    return result
