"""The settings of a worker, which its node passes in environment variables and arguments.

============================  ==============================================================================
SNAKEPIT_WORKER_FRAMES        path of the node's Unix socket for workers; required
SNAKEPIT_WORKER_SOCKET        path of the node's Unix socket for the requests of tools; required
SNAKEPIT_WORKER_ID            the worker's name in the cluster; required
SNAKEPIT_WORKER_TOKEN         one-time token for the connection
SNAKEPIT_WORKER_ADAPTER       `pkg.mod.Class` or `pkg.mod`; `--adapter` takes precedence
SNAKEPIT_WORKER_SLOTS         maximum number of parallel calls; 1
SNAKEPIT_WORKER_CREDITS       maximum number of unanswered calls; twice the slots plus 64
SNAKEPIT_WORKER_INSTANCE      lifetime of an adapter's instance, `request` or `worker`; by default the
                              `instance` of its class, else `request`; with `prefer_worker`, else `worker`
SNAKEPIT_WORKER_CONCURRENCY   how calls run in parallel: `process` (one slot), `thread` (one per slot; the
                              adapter must not have `__thread_safe__ = False`, and one for Snakepit must
                              have True) or `asyncio` (async tools together, sync ones in turn on one thread);
                              by default threads, without a check of the adapter
SNAKEPIT_WORKER_TYPED_RESULTS `1`: results are checked and serialized by their annotations
SNAKEPIT_WORKER_RECONNECT_MS  how long to try to reconnect after the stream broke; 5000, 0 for never
SNAKEPIT_MESSAGE_BYTES_MAX    maximum size of a message on the socket; 64 MiB
SNAKEPIT_NODE_PID             the node's process id; the worker ends if it is not its parent
SNAKEPIT_THREAD_SENSITIVE     `1`: all sync tools run on the same thread
SNAKEPIT_INLINE_CALLS         `0`: the thread of a single slot never reads calls itself; to diagnose problems
SNAKEPIT_LOG_LEVEL            level of the runtime's own log: debug, info, warning or error; info
SNAKEPIT_LEGACY_RESULTS       `0.4` or `0.13`: results are encoded exactly as that version of Snakepit does
SNAKEPIT_ALLOW_PICKLE         `1`: accept pickled arguments of old clients if they are lists of numbers
============================  ==============================================================================

The worker removes all of them except the last two from its environment, so that tools and the processes that
they start have the environment of a script. It sets SNAKEPIT_WORKER_PID to its own process id. With this
variable, the node finds processes that a dead worker left running.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from snakepit.errors import Invalid

SLOTS_MAX: Final = 1024
EXTRA_CREDITS: Final = 64
CREDITS_MAX: Final = 65_536
MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024
MESSAGE_BYTES_MIN: Final = 64 * 1024
RECONNECT_MS: Final = 5000
RECONNECT_MS_MAX: Final = 600_000
_SET_BY_NODE: Final = "the node sets it when it starts a worker"
LOG_LEVELS: Final = ("debug", "info", "warning", "error")

# Variables that only the worker needs.
_WORKER_VARIABLES: Final = (
    "SNAKEPIT_WORKER_SOCKET",
    "SNAKEPIT_WORKER_FRAMES",
    "SNAKEPIT_WORKER_ID",
    "SNAKEPIT_WORKER_TOKEN",
    "SNAKEPIT_WORKER_ADAPTER",
    "SNAKEPIT_WORKER_SLOTS",
    "SNAKEPIT_WORKER_CREDITS",
    "SNAKEPIT_WORKER_INSTANCE",
    "SNAKEPIT_WORKER_CONCURRENCY",
    "SNAKEPIT_WORKER_TYPED_RESULTS",
    "SNAKEPIT_WORKER_STANDBY",
    "SNAKEPIT_WORKER_REPLACES",
    "SNAKEPIT_WORKER_RECONNECT_MS",
    "SNAKEPIT_MESSAGE_BYTES_MAX",
    "SNAKEPIT_NODE_PID",
    "SNAKEPIT_PROCESS",
    "SNAKEPIT_THREAD_SENSITIVE",
    "SNAKEPIT_INLINE_CALLS",
    "SNAKEPIT_LOG_LEVEL",
)

Instance = Literal["request", "worker", "prefer_worker"]
INSTANCES: Final[tuple[Instance, ...]] = ("request", "worker", "prefer_worker")
Concurrency = Literal["process", "thread", "asyncio"]
CONCURRENCIES: Final[tuple[Concurrency, ...]] = ("process", "thread", "asyncio")


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolSettings:
    """Which tools a worker has, and how it runs them."""

    adapter: str
    slots: int
    instance: Instance | None
    # None if it is not set.
    concurrency: Concurrency | None
    thread_sensitive: bool
    log_level: str
    typed_results: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings(ToolSettings):
    """The validated settings of a worker that a node has started. Units are in the names."""

    socket: str
    worker_id: str
    token: str
    credits: int
    reconnect_ms: int
    frames: str
    message_bytes_max: int
    node_pid: int | None
    # Whether the thread of a single slot may read calls itself; see `_scheduling._inline`.
    inline_calls: bool
    # Whether the node answers the hello only when the worker's release takes effect.
    standby: bool = False
    # Whether it replaces a serving worker because of a restart or a change of settings.
    replaces: bool = False

    @property
    def target(self) -> str:
        """The address of the node."""
        return f"unix:{self.socket}"


def from_environment(environment: Mapping[str, str], arguments: Sequence[str]) -> Settings:
    """The settings of this process. Raises Invalid for a wrong value; unknown arguments are ignored."""
    slots = _integer(environment, "SNAKEPIT_WORKER_SLOTS", 1, 1, SLOTS_MAX)
    instance = environment.get("SNAKEPIT_WORKER_INSTANCE", "")
    if instance not in ("", *INSTANCES):
        raise Invalid(f"SNAKEPIT_WORKER_INSTANCE is {instance!r}; it must be one of {', '.join(INSTANCES)}")
    level = log_level(environment)
    return Settings(
        socket=_required(environment, "SNAKEPIT_WORKER_SOCKET", _SET_BY_NODE),
        worker_id=_required(environment, "SNAKEPIT_WORKER_ID", _SET_BY_NODE),
        token=environment.get("SNAKEPIT_WORKER_TOKEN", ""),
        adapter=adapter_argument(arguments)
        or _required(environment, "SNAKEPIT_WORKER_ADAPTER", "or pass --adapter"),
        slots=slots,
        credits=_integer(
            environment, "SNAKEPIT_WORKER_CREDITS", 2 * slots + EXTRA_CREDITS, slots, CREDITS_MAX
        ),
        instance=next((known for known in INSTANCES if known == instance), None),
        concurrency=_concurrency(environment, slots),
        frames=_required(environment, "SNAKEPIT_WORKER_FRAMES", _SET_BY_NODE),
        reconnect_ms=_integer(environment, "SNAKEPIT_WORKER_RECONNECT_MS", RECONNECT_MS, 0, RECONNECT_MS_MAX),
        message_bytes_max=_integer(
            environment, "SNAKEPIT_MESSAGE_BYTES_MAX", MESSAGE_BYTES_MAX, MESSAGE_BYTES_MIN, 2**31 - 1
        ),
        node_pid=_integer(environment, "SNAKEPIT_NODE_PID", 0, 0, 2**31 - 1) or None,
        thread_sensitive=is_thread_sensitive(environment),
        inline_calls=environment.get("SNAKEPIT_INLINE_CALLS", "1") != "0",
        log_level=level,
        typed_results=environment.get("SNAKEPIT_WORKER_TYPED_RESULTS") == "1",
        standby=environment.get("SNAKEPIT_WORKER_STANDBY") == "1",
        replaces=environment.get("SNAKEPIT_WORKER_REPLACES") == "1",
    )


def log_level(environment: Mapping[str, str]) -> str:
    """The level of the runtime's own log. Raises Invalid for a wrong value."""
    level = environment.get("SNAKEPIT_LOG_LEVEL", "info").lower()
    if level not in LOG_LEVELS:
        raise Invalid(f"SNAKEPIT_LOG_LEVEL is {level!r}; it must be one of {', '.join(LOG_LEVELS)}")
    return level


def is_thread_sensitive(environment: Mapping[str, str]) -> bool:
    """Whether all sync tools must run on the same thread."""
    return environment.get("SNAKEPIT_THREAD_SENSITIVE", "").lower() in ("1", "true", "yes")


def remove_worker_variables(environment: MutableMapping[str, str]) -> None:
    """Remove the variables that only the worker needs."""
    for name in _WORKER_VARIABLES:
        environment.pop(name, None)


def adapter_argument(arguments: Sequence[str]) -> str:
    """The value of `--adapter`; empty if it is missing."""
    # Does not use argparse, because importing it would take a large part of a worker's start.
    for number, argument in enumerate(arguments):
        name, separator, value = argument.partition("=")
        if name == "--adapter":
            return value if separator else "".join(arguments[number + 1 : number + 2])
    return ""


def _concurrency(environment: Mapping[str, str], slots: int) -> Concurrency | None:
    text = environment.get("SNAKEPIT_WORKER_CONCURRENCY", "")
    if not text:
        return None
    for concurrency in CONCURRENCIES:
        if concurrency == text:
            break
    else:
        raise Invalid(
            f"SNAKEPIT_WORKER_CONCURRENCY is {text!r}; it must be one of {', '.join(CONCURRENCIES)}"
        )
    if concurrency == "process" and slots != 1:
        raise Invalid(
            f"SNAKEPIT_WORKER_CONCURRENCY is 'process', which allows one slot, but SNAKEPIT_WORKER_SLOTS is "
            f"{slots}; use more workers, or 'thread' or 'asyncio'"
        )
    return concurrency


def _required(environment: Mapping[str, str], name: str, remedy: str) -> str:
    value = environment.get(name, "")
    if not value:
        raise Invalid(f"{name} is not set; {remedy}")
    return value


def _integer(environment: Mapping[str, str], name: str, default: int, low: int, high: int) -> int:
    text = environment.get(name, "")
    if not text:
        return default
    if not text.isascii() or not text.isdigit() or not low <= int(text[:20]) <= high:
        raise Invalid(f"{name} is {text!r}; it must be an integer from {low} to {high}")
    return int(text)
