"""Opens gRPC channels to nodes: in plain text, or with TLS and the token of a user."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any, Final

import grpc
import grpc.aio

from snakepit._transport._certificates import public_roots
from snakepit._transport._connection_string import authority_of
from snakepit._transport._methods import Metadata
from snakepit.errors import Invalid

MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024
# The time limit for connecting to a node. It is shorter than an attempt, so that the client knows that it has
# sent nothing. It allows for slow links and one lost packet.
CONNECT_TIMEOUT_S: Final = 3.0
# If a node does not answer keepalive pings while calls are pending, its connection is closed.
KEEPALIVE_MS: Final = 10_000
KEEPALIVE_TIMEOUT_MS: Final = 5_000
# On a slow link, a ping waits behind a request of this size. Patient attempts give its answer more time.
LARGE_BYTES: Final = 64 * 1024
PATIENT_TIMEOUT_MS: Final = 60_000


@dataclass(frozen=True, slots=True)
class Tls:
    """How a client checks nodes, and the token that it sends to them. There is no token without TLS."""

    token: str = field(default="", repr=False)
    # The certificates of the authorities that the client trusts, in PEM format. None: those of this machine.
    roots: bytes | None = None
    # The name in the certificates of nodes. Empty: the host of their address.
    server_name: str = ""


def token_header(tls: Tls | None) -> Metadata:
    """The header with the token. gRPC's call credentials would make each call slower."""
    return (("authorization", f"Bearer {tls.token}"),) if tls is not None and tls.token else ()


def wants_grpcio() -> bool:
    """Whether SNAKEPIT_TRANSPORT asks for grpcio instead of `_http2`. Raises Invalid if it is wrong."""
    name = os.environ.get("SNAKEPIT_TRANSPORT") or "http2"
    if name not in ("http2", "grpcio"):
        hint = "set it to http2 or grpcio"
        raise Invalid(f"SNAKEPIT_TRANSPORT is {name!r}, which is not a transport; {hint}", hint=hint)
    return name == "grpcio"


def open_channel(
    target: str,
    tls: Tls | None = None,
    *,
    message_bytes_max: int = MESSAGE_BYTES_MAX,
    is_patient: bool = False,
) -> grpc.Channel:
    """A channel to a node, in plain text without `tls`. A patient one waits long for answers to pings."""
    options = _options(tls, message_bytes_max, CONNECT_TIMEOUT_S, target, is_patient=is_patient)
    if tls is None:
        return grpc.insecure_channel(target, options=options)
    return grpc.secure_channel(target, _credentials(tls), options=options)


def open_async_channel(
    target: str,
    tls: Tls | None = None,
    *,
    message_bytes_max: int = MESSAGE_BYTES_MAX,
    connect_timeout_s: float = CONNECT_TIMEOUT_S,
    is_patient: bool = False,
) -> grpc.aio.Channel:
    """`open_channel` for the running event loop."""
    options = _options(tls, message_bytes_max, connect_timeout_s, target, is_patient=is_patient)
    if tls is None:
        return grpc.aio.insecure_channel(target, options=options)
    return grpc.aio.secure_channel(target, _credentials(tls), options=options)


def _credentials(tls: Tls) -> grpc.ChannelCredentials:
    return grpc.ssl_channel_credentials(tls.roots or public_roots() or None)


def _options(
    tls: Tls | None,
    message_bytes_max: int,
    connect_timeout_s: float,
    target: str = "",
    *,
    is_patient: bool = False,
) -> list[tuple[str, Any]]:
    ping_timeout_ms = PATIENT_TIMEOUT_MS if is_patient else KEEPALIVE_TIMEOUT_MS
    options: list[tuple[str, Any]] = [
        ("grpc.enable_http_proxy", 0),
        ("grpc.max_receive_message_length", message_bytes_max),
        ("grpc.max_send_message_length", message_bytes_max),
        ("grpc.initial_reconnect_backoff_ms", 50),
        ("grpc.max_reconnect_backoff_ms", 1000),
        # In spite of its name, this limits the time for connecting.
        ("grpc.min_reconnect_backoff_ms", int(connect_timeout_s * 1000)),
        # A name can get a new address. By default, gRPC looks names up at most every 30 s.
        ("grpc.dns_min_time_between_resolutions_ms", 1000),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.keepalive_time_ms", KEEPALIVE_MS),
        ("grpc.keepalive_timeout_ms", ping_timeout_ms),
        # The keepalive timeout has no effect if it is shorter than this one, whose default is 60 s.
        ("grpc.http2.ping_timeout_ms", ping_timeout_ms),
        # To find the best window, gRPC sends pings while it receives. On a slow link, their answers wait
        # behind the response, and their timeout ends the connection. So the window has its usual size, fixed.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.lookahead_bytes", 4 * 1024 * 1024),
        # A watch may be idle for hours.
        ("grpc.http2.max_pings_without_data", 0),
    ]
    if tls is None:
        options.append(("grpc.default_authority", authority_of(target)))
    elif tls.server_name:
        options.append(("grpc.ssl_target_name_override", tls.server_name))
    # Otherwise, gRPC sends the host of the address, by which proxies choose the service.
    return options
