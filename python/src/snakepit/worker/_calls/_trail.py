"""What an attempt has done, as far as it shows whether a later one will go wrong. `_hazards` judges it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

# A message needs only examples.
_EFFECTS_MAX: Final = 1000
_LOSSES_MAX: Final = 5


class Effect(NamedTuple):
    """Something that happens again in the next attempt, unless one of the steps around it is stored."""

    kind: Literal["write", "failure"]
    what: str
    step_keys: tuple[bytes, ...]


@dataclass(slots=True)
class Trail:
    """The steps and effects of one attempt."""

    # An ordered set.
    effects: dict[Effect, None] = field(default_factory=dict)
    # By key, in the order in which steps finished: their name, and whether they were replayed.
    finished: dict[bytes, tuple[str, bool]] = field(default_factory=dict)
    has_run_step: bool = False
    # The names of the steps that earlier attempts stored, in order. Read before the first step runs.
    earlier: list[str] = field(default_factory=list)
    # The first hazard that was found, for the job's status.
    warning: str = ""
    # The first thing that a retry of its agent would get wrong.
    agent_warning: str = ""
    # The warnings about lost data, as an ordered set. A workflow also has those of its earlier attempts.
    losses: dict[str, None] = field(default_factory=dict)
    # In a workflow: the parts of the tables in its arguments that their library would misread.
    corrected_tables: str = ""
    # The subjects that it has looked up, by session.
    subjects: dict[str, str] = field(default_factory=dict)
    # The key of the first wait that a write has answered, by variable, `by` and the write's log position.
    answers: dict[tuple[str, str, int], bytes] = field(default_factory=dict)

    def add(self, effect: Effect) -> None:
        """Record an effect. Those of stored steps make room for it."""
        if len(self.effects) >= _EFFECTS_MAX:
            oldest = next(iter(self.effects.copy()))
            if not self.finished.keys().isdisjoint(oldest.step_keys):
                self.effects.pop(oldest, None)
        if len(self.effects) < _EFFECTS_MAX:
            self.effects[effect] = None

    def add_loss(self, message: str, subject: str) -> None:
        """Record a warning about lost data, unless one begins with this subject already."""
        if len(self.losses) < _LOSSES_MAX and not any(it.startswith(subject) for it in self.losses.copy()):
            self.losses[message] = None

    def repeated(self, kind: str) -> list[str]:
        """The effects of one kind that the next attempt will repeat."""
        effects = [it for it in self.effects.copy() if it.kind == kind]
        return [it.what for it in effects if self.finished.keys().isdisjoint(it.step_keys)]
