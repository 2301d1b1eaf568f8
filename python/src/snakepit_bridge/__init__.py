"""A compatibility layer that runs adapters and scripts written for Snakepit for Elixir unchanged.

It provides the names that adapters for versions 0.4 (variables) and 0.13 (telemetry, threads) import. For new
code, use the simpler `snakepit` package. See docs/reference/compatibility.md for the differences.
"""

from snakepit_bridge.heartbeat import HeartbeatClient, HeartbeatConfig
from snakepit_bridge.logging_config import configure_logging, get_logger
from snakepit_bridge.session_context import SessionContext, VariableNotFoundError, VariableProxy
from snakepit_bridge.types import TypeValidator, VariableType
from snakepit_bridge.zero_copy import ZeroCopyRef

# Snakepit's version number of this package.
__version__ = "2.0.0"

__all__ = [
    "HeartbeatClient",
    "HeartbeatConfig",
    "SessionContext",
    "TypeValidator",
    "VariableNotFoundError",
    "VariableProxy",
    "VariableType",
    "ZeroCopyRef",
    "configure_logging",
    "get_logger",
]
