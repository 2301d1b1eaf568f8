"""Checks at startup that a framework still has the private names that its integration uses."""

from __future__ import annotations

import pkgutil
from collections.abc import Mapping


def require_names(names: Mapping[str, str], *, library: str, pins: str) -> None:
    """Raise ImportError if a name is missing. `names` maps each `module:Class.name` to its purpose.

    For an attribute that neither its class nor `__init__` declares, write `module:Class.method.name`, with
    a method that uses it.
    """
    if missing := [f"{name} (to {reason})" for name, reason in names.items() if not _exists(name)]:
        raise ImportError(f"{library} lacks {', '.join(missing)}; hint: upgrade Snakepit, or pin {pins}")


def _exists(path: str) -> bool:
    cut = max(path.rfind(":"), path.rfind("."))
    try:
        owner, name = pkgutil.resolve_name(path[:cut]), path[cut + 1 :]
    except (ImportError, AttributeError):
        return False
    code = getattr(owner, "__code__", None) or getattr(owner.__init__, "__code__", None)
    used = (*code.co_names, *code.co_consts) if code else ()
    return hasattr(owner, name) or name in (*getattr(owner, "__dataclass_fields__", ()), *used)
