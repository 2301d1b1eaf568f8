"""The errors of the verifier."""

from __future__ import annotations

from typing import Final

DOWNLOAD_AGAIN: Final = "the export was changed or is damaged: get a new copy, and keep this one"


class Fault(Exception):
    """The export differs from the log. `position` is that of the affected event, if there is one."""

    def __init__(self, message: str, hint: str = DOWNLOAD_AGAIN, position: int | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.position = position


class Newer(Fault):
    """The export needs a newer verifier. No check has failed, but not all could be made."""

    def __init__(self, message: str, position: int | None = None) -> None:
        hint = "verify it with a release at least as new as the cluster, and don't rely on it until then"
        super().__init__(message, hint, position)


class Unusable(Exception):
    """The command cannot run: wrong arguments, or files that cannot be read."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
