"""The variables of the search. `snakepit.demo.digits` reads them. Does not import scikit-learn."""

from __future__ import annotations

import random
from typing import Any, Final

from snakepit._values._literals import VariableType

# Name, type, initial value, constraints.
VARIABLES: Final[tuple[tuple[str, VariableType, Any, dict[str, Any]], ...]] = (
    ("C", "float", 1.0, {"min": 1e-4, "max": 1e4}),
    ("gamma", "float", 0.1, {"min": 1e-4, "max": 10.0}),
    ("kernel", "string", "linear", {"enum": ["linear", "rbf"]}),
    ("epochs", "integer", 10, {"min": 1, "max": 200}),
    ("shuffle", "boolean", True, {}),
    ("best_score", "float", 0.0, {"min": 0.0, "max": 1.0}),
    ("best_trial", "integer", 0, {"min": 0}),
)


def draw(generator: random.Random) -> dict[str, Any]:
    """Choose a random point of the search space."""
    return {
        "C": round(10.0 ** generator.uniform(-2, 2), 6),
        "gamma": round(10.0 ** generator.uniform(-2.5, 0), 6),
        "kernel": generator.choice(["linear", "rbf"]),
        "epochs": generator.randint(15, 60),
        "shuffle": generator.random() < 0.8,
    }
