"""The sessions that hold a namespace of LangGraph's store.

Unlike a chat, a namespace can have many writers, and an erasure must remove only its own subject's items. So
each has a share: `<id>` for unsealed items, `sealed:<id>` for the first subject, and
`sealed:<id>+<hash>` for each further one.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from snakepit._client._scope import Scope, Steps
from snakepit._running import warn_once
from snakepit.errors import Denied, Invalid, Refused
from snakepit.integrations._sealing import SEALED, SealedScope, is_erased, subject_of
from snakepit.integrations._storage import all_sessions, digest

T = TypeVar("T")

_HASH_CHARS: Final = 24
_SUFFIX: Final = re.compile(rf"\+[0-9a-f]{{{_HASH_CHARS}}}$")


def namespace_id(share_id: str) -> str:
    """The id of the unsealed share of the same namespace."""
    return _SUFFIX.sub("", share_id.removeprefix(SEALED))


def sealed_shares(scope: Scope) -> Steps[list[Scope]]:
    """The sealed shares of a namespace, including erased ones."""
    found = []
    # A user may lack access to sealed ids, and the prefix can make an id too long.
    with contextlib.suppress(Denied, Invalid):
        found += yield from all_sessions(SEALED + scope.id)
        found += yield from all_sessions(f"{SEALED}{scope.id}+*")
    return [SealedScope(it.id, subject=it.subject) for it in found if namespace_id(it.id) == scope.id]


def inherited_share(scope: Scope, sealed: list[Scope], labels: Sequence[str], holders: list[Scope]) -> Scope:
    """The share for an item whose writer has no subject. `holders` are the shares that have it now.

    A web app that edits a customer's memories must not put them beyond the reach of an erasure.
    """
    for share in holders:
        if subject_of(share):
            return share
    for share in sealed:
        if share.id == SEALED + scope.id and any(_names(label, subject_of(share)) for label in labels):
            return share
    if sealed:
        warn_once(
            "an unsealed item is written to a namespace with sealed items, so an erasure won't reach it; "
            "hint: write personal data from the subject's sealed session, or to a namespace named after it"
        )
    return scope


def _names(label: str, subject: str) -> bool:
    """Whether both are the same, apart from a prefix such as that in `customer-42`."""
    shorter, longer = sorted((label, subject), key=len)
    return longer.endswith(shorter) and not longer.removesuffix(shorter)[-1:].isalnum()


def own_share(
    scope: Scope, sealed: list[Scope], subject: str, create: Callable[[Scope], Steps[bool]]
) -> Steps[Scope]:
    """The share for a subject's items. It need not exist yet."""
    for share in sealed:
        if subject_of(share) == subject:
            return share
    if not sealed:
        first = SealedScope(SEALED + scope.id, subject=subject)
        # If another job has just created it, it may have another subject's key.
        if (yield from create(first)):
            return first
    return SealedScope(f"{SEALED}{scope.id}+{digest(subject)[:_HASH_CHARS]}", subject=subject)


def unless_erased(share: Scope, read: Steps[T], nothing: T) -> Steps[T]:
    """The result of a read, or `nothing` if the share's subject was erased."""
    try:
        return (yield from read)
    except Refused:
        if subject_of(share) and (yield from is_erased(share.id)):
            return nothing
        raise
