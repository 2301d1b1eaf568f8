"""The fourth layer: clients, sessions and transactions, with and without asyncio."""

import sys
from typing import TYPE_CHECKING

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Pickles name these two by the path of this package; see `_stored_paths`."""
        if name not in ("Client", "connect"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(sys.modules["snakepit"], name)
