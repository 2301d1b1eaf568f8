"""Workflows that the workers of this release and of the previous one can both load."""

from __future__ import annotations

from snakepit import Session, changed, step, workflow


@step
def note(path: str, line: str) -> None:
    """Leave one line in the file for each run."""
    with open(path, "a") as file:
        print(line, file=file)


@workflow
def approve(session: Session, path: str, rounds: int) -> None:
    """Run a step before each question."""
    for number in range(rounds):
        # The previous release must replay entries that record this answer.
        if changed(f"round {number}"):
            note(path, f"{session.id} {number}")
        session.ask(number, by="*", timeout_s=3600)


@workflow
def four_eyes(session: Session) -> None:
    """Ask anybody but the submitter."""
    session.ask("pay?", by="*", timeout_s=3600, exclude_submitter=True)
