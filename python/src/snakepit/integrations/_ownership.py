"""Which threads and histories are deleted with the session that they are named after.

In the default folders, the name is enough. With a prefix, or in ADK, another service or user may have chosen
the same name, so the session needs a *link*: a variable that names the folder. Nodes apply this rule in
`node/daemon/src/jobs/threads.rs`, and the in-memory client with `threads_of`.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from snakepit._client._scope import Scope, Steps
from snakepit._running import current
from snakepit.errors import Denied, SessionNotFoundError
from snakepit.integrations._sealing import SEALED
from snakepit.integrations._storage import Commit, find_variable, name_for

_FOLDERS: Final = ("langgraph/", "openai-agents/")
_LINK: Final = "snakepit.thread/"


def link(thread: Scope, thread_id: str) -> Steps[None]:
    """Before a write: if the thread is named after the running call's session, make that its owner."""
    call: Any = current.get()
    if call is None or call.call.session_id != thread_id:
        return
    folder = thread.id.removesuffix(name_for(thread_id))
    if folder not in _default_folders(thread_id):
        # An integration with its own client may use another cluster, or lack access to the session.
        with contextlib.suppress(SessionNotFoundError, Denied):
            if (yield from find_variable(Scope(thread_id), _LINK + folder)) is None:
                yield Commit(Scope(thread_id)).set(_LINK + folder, value=True).call()


def threads_of(
    session_id: str, variables: Iterable[str], metadata_of: Callable[[str], Mapping[str, str]]
) -> set[str]:
    """The sessions that are deleted with this one, given the names of its variables."""
    linked = [name.removeprefix(_LINK) for name in variables if name.startswith(_LINK)]
    folders = _default_folders(session_id) + linked
    ids = (seal + folder + name_for(session_id) for folder in folders for seal in ("", SEALED))
    return {
        it for it in ids if json.dumps(session_id) in map(metadata_of(it).get, ("thread_id", "session_id"))
    }


def _default_folders(session_id: str) -> list[str]:
    """A user who is limited to `team/*` has threads such as `team/langgraph/NAME`."""
    plain_id = session_id.removeprefix(SEALED)
    parents = ["", *(plain_id[: end + 1] for end, char in enumerate(plain_id) if char == "/")]
    return [parent + folder for parent in parents for folder in _FOLDERS]
