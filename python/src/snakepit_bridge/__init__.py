"""Compatible with Snakepit's Python package: adapters and scripts that were written for it run unchanged.

It has the names that adapters for Snakepit 0.4 (variables) and 0.13 (telemetry, threads) import. Use the
package `snakepit` for new code; it is simpler. docs/reference/compatibility.md lists the differences.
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
