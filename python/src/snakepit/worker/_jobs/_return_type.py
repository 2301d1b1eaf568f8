"""The return annotation of a step, and the errors of its results."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable
from typing import Any

from snakepit._running import warn_once
from snakepit._tools import _ambiguity, _results, _table_readers
from snakepit._tools._conversion import Reader
from snakepit._tools._durable import mark_final
from snakepit._tools._readers import strict_reader
from snakepit._tools._types import Signature, Type
from snakepit._values import _models, _snapshots
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from snakepit.worker._jobs._step_constraints import find_violation


class ReturnType:
    """Reads the annotation late, because it may name classes that are defined after the function."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self._function = function
        self.subject = f"the result of the step {name}"
        self.final_errors = FinalErrors(self.subject)

    @functools.cached_property
    def parsed(self) -> Type:
        """The type of what the step's caller gets."""
        return _results.awaited(Signature(self._function).result)

    @functools.cached_property
    def reader(self) -> Reader | MisfitError:
        """Creates a value of this type from JSON; or the reason why nothing can."""
        try:
            _ambiguity.refuse(self.parsed)
            return strict_reader(self.parsed)
        except MisfitError as error:
            return error

    @property
    def is_readable(self) -> bool:
        """Whether there is a `reader`."""
        return not isinstance(self.reader, MisfitError)

    @functools.cached_property
    def may_have_constraints(self) -> bool:
        """Whether a value that has this type can still be invalid."""
        return self.is_readable and any(it.is_pydantic for it in self.parsed.within())

    def check_constraints(self, value: Any) -> None:
        """Raise Invalid if pydantic rejects a result of this type, such as a model that was changed later."""
        if self._is_accepted(value):
            return
        with self.final_errors, _table_readers.as_before():
            violation = find_violation(self.parsed, value)
            # Other errors say only that the JSON isn't enough to create the value, which nothing needs here.
            if violation is not None and hasattr(violation.__cause__, "errors"):
                raise violation

    def _is_accepted(self, value: Any) -> bool:
        """Whether pydantic accepts its own dump of a value. That is much faster than finding a violation."""
        with contextlib.suppress(Exception):
            if (adapter := self._adapter) is not None:
                adapter.validate_python(
                    adapter.dump_python(value, by_alias=True, warnings=False), strict=False
                )
                return True
        return False

    @functools.cached_property
    def _adapter(self) -> Any:
        """None if a dump can share objects with the value, which a validator could then change."""
        with contextlib.suppress(Exception):
            adapter = sys.modules["pydantic"].TypeAdapter(self.parsed.hint)
            if not {"code", "binary"} <= _models.traits(adapter):
                return adapter
        return None

    def check_misfit(self, value: Any) -> None:
        """Raise Invalid or warn, because a result can't be converted to this type."""
        classes: set[type] = set()
        with self.final_errors, _table_readers.as_before():
            if (violation := find_violation(self.parsed, value)) is not None:
                raise violation
            _snapshots.take(value, classes)
        if not any(map(_snapshots.is_from_sdk, classes)):
            warn_once(
                f"{self.subject} doesn't match its return type, so it is not converted; "
                "hint: correct the annotation"
            )


class FinalErrors:
    """Makes Invalid fail the job without retries, and explains errors of conversions."""

    def __init__(self, subject: str) -> None:
        self._subject = subject

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, (MisfitError, RecursionError)):
            misfit = error if isinstance(error, MisfitError) else MisfitError("contains itself")
            hint = "correct its return type, or undo the change to it; a renamed step would run again"
            raise mark_final(Invalid(misfit.as_invalid(self._subject).message, hint=hint)) from None
        if isinstance(error, Invalid):
            raise mark_final(error) from None
