"""Configures logging to standard error, with the level in SNAKEPIT_LOG_LEVEL."""

from __future__ import annotations

import logging
import os
import sys
from typing import Final

from snakepit._values import _redaction

_LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.CRITICAL,
    "none": logging.CRITICAL + 1,
}
LEVEL_DEFAULT: Final = "error"


class _Redacting(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return _redaction.redact(super().format(record))


def configure_logging(level: str | int | None = None) -> logging.Logger:
    """Log from this level on. The default is that of the environment, or `error`."""
    level_or_name = level if level is not None else os.environ.get("SNAKEPIT_LOG_LEVEL", LEVEL_DEFAULT)
    number = (
        level_or_name if isinstance(level_or_name, int) else _LEVELS.get(level_or_name.lower(), logging.ERROR)
    )
    logger = logging.getLogger("snakepit_bridge")
    if not logger.handlers and not logging.getLogger().handlers:
        handler = logging.StreamHandler(sys.stderr)
        handler.setFormatter(_Redacting("%(asctime)s %(levelname)s %(name)s: %(message)s"))
        logger.addHandler(handler)
        logger.propagate = False
    logger.setLevel(number)
    return logger


def get_logger(name: str = "") -> logging.Logger:
    """A logger of this package. `configure_logging` sets its level."""
    if not name or name == "snakepit_bridge":
        return logging.getLogger("snakepit_bridge")
    return logging.getLogger(name if name.startswith("snakepit_bridge.") else f"snakepit_bridge.{name}")
