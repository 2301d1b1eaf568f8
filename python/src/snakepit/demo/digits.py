"""Tools that train and score a classifier for handwritten digits, with parameters from session variables.

The data set is part of scikit-learn (1,797 images of 8 by 8 pixels), so nothing is downloaded. The model is a
linear classifier, trained by stochastic gradient descent on the pixels or on an approximate radial-basis map
of them.

=========== ======== =====================================================================
C           float    inverse strength of the regularisation, above 0
gamma       float    width of the radial-basis map, above 0; ignored if `kernel` is linear
kernel      string   ``linear`` or ``rbf``
epochs      integer  passes over the training data
shuffle     boolean  whether the data is shuffled after each pass
=========== ======== =====================================================================

The tools store the best result in `best_score` (float) and `best_trial` (integer), by compare-and-set.
"""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from sklearn.datasets import load_digits
from sklearn.kernel_approximation import RBFSampler
from sklearn.linear_model import SGDClassifier
from sklearn.model_selection import train_test_split

from snakepit import Session, tool
from snakepit.errors import Conflict, Invalid

PARAMETERS: Final = ("C", "gamma", "kernel", "epochs", "shuffle")
BEST_SCORE: Final = "best_score"
BEST_TRIAL: Final = "best_trial"
# The seed of all random choices, so that a repeated trial has the same score.
SEED: Final = 20_260_101
COMPONENTS: Final = 200
ATTEMPTS: Final = 16


@dataclass(frozen=True)
class Digits:
    """The data, split for training and testing. Pixels are from 0 to 1."""

    train_x: Any
    test_x: Any
    train_y: Any
    test_y: Any


@functools.lru_cache(maxsize=2)
def digits(split: int = 0) -> Digits:
    """Load the data, and split it. The search uses split 0."""
    pixels, labels = load_digits(return_X_y=True)
    train_x, test_x, train_y, test_y = train_test_split(
        pixels / 16.0, labels, test_size=0.3, random_state=SEED + split, stratify=labels
    )
    return Digits(train_x, test_x, train_y, test_y)


def initialize() -> None:
    """Load the data before the first call."""
    digits(0)


@tool("Train with the session's parameters, score, and keep the best.", idempotent=True)
def train_and_score(session: Session, trial: int) -> dict[str, Any]:
    """Returns trial, score (accuracy, 0 to 1), params, pid, and whether this is the best trial so far."""
    params = session.get_many(*PARAMETERS)
    score = score_of(params)
    best = record_best(session, trial, score)
    return {"trial": trial, "score": score, "params": params, "pid": os.getpid(), "best": best}


@tool("Score the parameters on further splits of the data, and continue after a failure.", idempotent=True)
def validate(session: Session, params: dict[str, Any], splits: int, pause_s: float = 0) -> Iterator[float]:
    """Yields the mean accuracy so far. The list `scores` has one item for each split that is done.

    The data is small. With `pause_s`, each split takes longer, as with real data.
    """
    scores = list(session.get("scores", []))
    for split in range(len(scores), splits):
        time.sleep(pause_s)
        scores.append(score_of(params, split + 1))
        session.append("scores", scores[-1])
        yield float(np.mean(scores))
    yield float(np.mean(scores))


@tool("Return the best trial so far.", idempotent=True)
def best(session: Session) -> dict[str, Any]:
    """Returns best_score and best_trial."""
    return session.get_many(BEST_SCORE, BEST_TRIAL)


def score_of(params: dict[str, Any], split: int = 0) -> float:
    """The accuracy of a model with these parameters. Raises Invalid if a parameter is out of range."""
    data = digits(split)
    train_x, test_x = data.train_x, data.test_x
    if params["kernel"] not in ("linear", "rbf"):
        raise Invalid(f"kernel is {params['kernel']!r}; it must be 'linear' or 'rbf'")
    if params["C"] <= 0 or params["gamma"] <= 0 or params["epochs"] < 1:
        raise Invalid("C and gamma must be above 0, and epochs at least 1")
    if params["kernel"] == "rbf":
        sampler = RBFSampler(gamma=params["gamma"], n_components=COMPONENTS, random_state=SEED)
        train_x, test_x = sampler.fit_transform(train_x), sampler.transform(test_x)
    model = SGDClassifier(
        alpha=1.0 / (params["C"] * len(train_x)),
        max_iter=params["epochs"],
        shuffle=params["shuffle"],
        tol=None,
        random_state=SEED,
    )
    model.fit(train_x, data.train_y)
    return float(np.mean(model.predict(test_x) == data.test_y))


def record_best(session: Session, trial: int, score: float) -> bool:
    """Store the score if it is the best so far. Returns True if it is.

    For equal scores, the trial with the lower number wins. Both variables change together or not at all.
    Raises Conflict after ATTEMPTS conflicts with other writers.
    """
    for _ in range(ATTEMPTS):
        best_score, best_trial = session.variable(BEST_SCORE), session.variable(BEST_TRIAL)
        if best_trial.value == trial:
            return True
        wins_tie = score == best_score.value and trial < best_trial.value
        if score <= best_score.value and not wins_tie:
            return False
        try:
            session.update(
                {BEST_SCORE: score, BEST_TRIAL: trial},
                expected_versions={BEST_SCORE: best_score.version, BEST_TRIAL: best_trial.version},
                metadata={"trial": str(trial)},
            )
        except Conflict:
            continue
        return True
    raise Conflict(f"{BEST_SCORE} changed during each of {ATTEMPTS} attempts")
