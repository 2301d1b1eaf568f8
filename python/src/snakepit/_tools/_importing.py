"""Remembers whether this process is importing an adapter, to refuse clusters that the import would start.

Every worker imports the adapter, so every worker would start such a cluster.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Final

from snakepit.errors import Invalid

# Near the beginning of `unguarded`'s message.
_UNGUARDED: Final = "starts a cluster whenever its module is imported"
_adapter = ""


@contextlib.contextmanager
def importing(adapter: str) -> Iterator[None]:
    """Mark the block as the import of an adapter."""
    global _adapter  # noqa: PLW0603
    previous, _adapter = _adapter, adapter
    try:
        yield
    finally:
        _adapter = previous


def refuse_cluster() -> None:
    """Raise Invalid while an adapter is being imported."""
    if _adapter:
        raise unguarded(_adapter)


def unguarded(adapter: str) -> Invalid:
    """The error of an adapter that starts a cluster when it is imported."""
    return Invalid(
        f"{adapter} {_UNGUARDED}, and each worker imports it; start the cluster in the script only:\n\n"
        '    if __name__ == "__main__":\n'
        "        with snakepit.LocalCluster(...) as cluster:\n"
        "            ...\n",
        hint='start the cluster within `if __name__ == "__main__":`',
    )


def is_unguarded(problem: str) -> bool:
    """Whether the problem of a pool is this error. A worker that does not start can report only text."""
    return _UNGUARDED in problem
