"""A small random search with `snakepit.demo.digits`, which uses every node and survives failures."""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from snakepit import CallOptions, CallResult, Client, Session
from snakepit._values._literals import VariableType
from snakepit.errors import Exhausted, NotFound, Refused, SnakepitError, ToolError, Unavailable, Unknown

T = TypeVar("T")

# The time after which a failing step ends the search, and the time limit of one attempt.
STEP_BUDGET_S: Final = 60.0
ATTEMPT_S: Final = 10.0
_PAUSE_S: Final = 0.1
# Temporary failures of the cluster or a worker. NotFound: a node that has no workers yet.
_TEMPORARY: Final = (Unavailable, Unknown, Exhausted, Refused, ToolError, NotFound)

# The variables that `snakepit.demo.digits` reads: name, type, initial value and constraints.
VARIABLES: Final[tuple[tuple[str, VariableType, Any, dict[str, Any]], ...]] = (
    ("C", "float", 1.0, {"min": 1e-4, "max": 1e4}),
    ("gamma", "float", 0.1, {"min": 1e-4, "max": 10.0}),
    ("kernel", "string", "linear", {"enum": ["linear", "rbf"]}),
    ("epochs", "integer", 10, {"min": 1, "max": 200}),
    ("shuffle", "boolean", True, {}),
    ("best_score", "float", 0.0, {"min": 0.0, "max": 1.0}),
    ("best_trial", "integer", 0, {"min": 0}),
)


@dataclass
class Steps:
    """Retries steps until they succeed, and measures the time between successes."""

    report: Callable[[dict[str, Any]], None]
    largest_gap_ms: float = 0.0
    failures: int = 0
    _last: float = field(default_factory=time.monotonic)

    def run(self, name: str, step: Callable[[str], T]) -> T:
        """Call `step` with a request id until it returns. Raises its last error after STEP_BUDGET_S.

        The request id changes only after a ToolError, because the same id would get the same result again.
        """
        deadline = time.monotonic() + STEP_BUDGET_S
        request_id = str(uuid.uuid4())
        while True:
            try:
                value = step(request_id)
            except _TEMPORARY as error:
                self.failures += 1
                self.report({"event": "failure", "step": name, **describe_error(error)})
                if time.monotonic() >= deadline:
                    raise
                if isinstance(error, ToolError):
                    request_id = str(uuid.uuid4())
                time.sleep(_PAUSE_S)
            else:
                now = time.monotonic()
                gap_ms = (now - self._last) * 1000
                self.largest_gap_ms = max(self.largest_gap_ms, gap_ms)
                self._last = now
                self.report({"event": "step", "step": name, "gap_ms": round(gap_ms, 1)})
                return value


def describe_error(error: SnakepitError) -> dict[str, Any]:
    """Describe an error for the events file."""
    return {"error": type(error).__name__, "message": str(error), "maybe_done": error.maybe_done}


def prepare(client: Client, steps: Steps, session_id: str) -> Session:
    """Create the session and register its variables."""
    session = steps.run("create_session", lambda _: client.create_session(session_id, ttl_s=3600))
    for name, kind, value, constraints in VARIABLES:

        def register(
            _: str, name: str = name, kind: VariableType = kind, value: Any = value, rules: Any = constraints
        ) -> None:
            session.register(name, value, kind, constraints=rules)

        steps.run(f"register {name}", register)
    return session


def search(
    client: Client, session: Session, steps: Steps, *, trials: Iterable[int], seed: int
) -> Iterator[dict[str, Any]]:
    """Run the trials with these numbers, one after the other. Yields a record of each.

    The parameters of a trial depend only on `seed` and its number, not on the session.
    """
    for trial in trials:
        params = _draw(random.Random(f"{seed}/{trial}"))  # noqa: S311

        def tune(_: str, params: dict[str, Any] = params) -> None:
            session.update(params)

        def train(request_id: str, trial: int = trial) -> CallResult:
            options = CallOptions(timeout_s=ATTEMPT_S, request_id=request_id)
            return client.call("train_and_score", session, options=options, trial=trial)

        start = time.monotonic()
        steps.run(f"tune {trial}", tune)
        result = steps.run(f"train {trial}", train)
        yield {
            "trial": trial,
            "session": session.id,
            "params": result.value["params"],
            "score": result.value["score"],
            "node": result.node_id,
            "worker": result.worker_id,
            "ms": round((time.monotonic() - start) * 1000, 1),
            "at_ms": int(time.time() * 1000),
        }


def _draw(generator: random.Random) -> dict[str, Any]:
    """Choose a random point of the search space."""
    return {
        "C": round(10.0 ** generator.uniform(-2, 2), 6),
        "gamma": round(10.0 ** generator.uniform(-2.5, 0), 6),
        "kernel": generator.choice(["linear", "rbf"]),
        "epochs": generator.randint(15, 60),
        "shuffle": generator.random() < 0.8,
    }
