"""Finds the answers of `changed` with which the code fits a journal best."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, TypeVar

T = TypeVar("T")

_REPLAYS_MAX: Final = 64


@dataclass(slots=True)
class Guess:
    """The answers of one replay. The engine notes how well they fit."""

    answers: dict[str, bool] = field(default_factory=dict)
    # Only a chosen guess may have effects.
    is_chosen: bool = False
    unmatched_entries: int = 0
    loose_matches: int = 0
    # The names that were True according to the journal. After a rollback, a job can still take the old path.
    recorded: set[str] = field(default_factory=set)
    # The names that the function has used before the end of the journal.
    passed: set[str] = field(default_factory=set)

    def misfit(self) -> tuple[int, int, int]:
        """Lower is better."""
        return self.unmatched_entries, len(self.recorded & self.old_branches()), self.loose_matches

    def unrecorded(self) -> list[str]:
        """The names whose answer is True, but isn't in the journal yet."""
        return [name for name, answer in self.answers.items() if answer and name not in self.recorded]

    def old_branches(self) -> frozenset[str]:
        """The names whose answer is False."""
        return frozenset(name for name, answer in self.answers.items() if not answer)

    def choose_if_best(self) -> bool:
        """At the end of a replay: choose this guess, unless another one might fit better."""
        self.is_chosen = self.is_chosen or not self.answers or self._is_unrivalled()
        return self.is_chosen

    def _is_unrivalled(self) -> bool:
        unmatched, contradictions, loose = self.misfit()
        is_settled = not loose or self.recorded.issuperset(self.answers)
        return is_settled and not unmatched and not contradictions


def with_best_guess(run: Callable[[Guess], T]) -> T:
    """Run with the recorded answers if they fit, and otherwise with the fewest loose matches.

    True wins a tie. If no answers fit, the run with those that get furthest explains why.
    """
    tried: list[Guess] = []
    guess: Guess | None = Guess()
    while guess is not None and len(tried) < _REPLAYS_MAX:
        result = run(guess)
        if guess.is_chosen:
            return result
        tried.append(guess)
        guess = _next_guess(tried)
    best = min(tried, key=Guess.misfit)
    return run(Guess(best.answers, is_chosen=True))


def _next_guess(tried: list[Guess]) -> Guess | None:
    """The best guess so far with one more False, starting from the name that it has used last."""
    seen = {guess.old_branches() for guess in tried}
    has_fit = any(not guess.unmatched_entries for guess in tried)
    for guess in sorted(tried, key=Guess.misfit):
        for name in reversed(guess.answers):
            if has_fit and name in guess.recorded:
                continue
            if (names := guess.old_branches() | {name}) not in seen:
                return Guess(dict.fromkeys(names, False))
    return None
