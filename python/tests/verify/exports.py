"""Builds exports like those of a node from samples, without the code that verifies them."""

from __future__ import annotations

import base64
import hashlib
import io
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from snakepit._proto import events_v1_pb2 as pb
from snakepit.verify import _key, _manifest
from snakepit.verify._export import Verified, verify
from tests.verify.samples import Sample

ORIGIN = "snakepit/0192f0c4-test"


def format_time(ms: int) -> str:
    """The expected text, written by hand."""
    return {
        0: "",
        253_402_207_201_000: "",
        1_700_000_000_123: "2023-11-14T22:13:20.123Z",
        951_782_400_000: "2000-02-29T00:00:00.000Z",
    }[ms]


def merkle_root(leaves: Sequence[bytes]) -> bytes:
    """The definition in RFC 6962, section 2.1."""
    if not leaves:
        return hashlib.sha256().digest()
    if len(leaves) == 1:
        return hashlib.sha256(b"\x00" + leaves[0]).digest()
    split = 1
    while split * 2 < len(leaves):
        split *= 2
    return hashlib.sha256(b"\x01" + merkle_root(leaves[:split]) + merkle_root(leaves[split:])).digest()


def merkle_frontier(leaves: Sequence[bytes]) -> list[str]:
    roots, start = [], 0
    for bit in range(40, -1, -1):
        if len(leaves) >> bit & 1:
            roots.append(merkle_root(leaves[start : start + (1 << bit)]).hex())
            start += 1 << bit
    return roots


class Signer:
    """The signing key of a cluster."""

    def __init__(self, name: str = "test-cluster", seed: bytes = bytes(32)) -> None:
        self._private = Ed25519PrivateKey.from_private_bytes(seed)
        public = b"\x01" + self._private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
        self.name = name
        self.key_id = hashlib.sha256(name.encode() + b"\n" + public).digest()[:4]
        self.key = f"{name}+{self.key_id.hex()}+{base64.b64encode(public).decode()}"

    def line(self, text: str) -> str:
        signature = self._private.sign(text.encode())
        return f"— {self.name} {base64.b64encode(self.key_id + signature).decode()}\n"

    def note(self, size: int, root: bytes, origin: str = ORIGIN) -> str:
        text = f"{origin}\n{size}\n{base64.b64encode(root).decode()}\n"
        return f"{text}\n{self.line(text)}"


SIGNER = Signer()


@dataclass
class Export:
    """The file of an export, its manifest, and the log from which it was made."""

    lines: list[str]
    manifest: dict[str, Any]
    log: list[bytes]

    @property
    def data(self) -> bytes:
        return "".join(self.lines).encode()

    def checkpoint(self, size: int | None = None, signer: Signer = SIGNER) -> str:
        size = len(self.log) if size is None else size
        return signer.note(size, merkle_root(self.log[:size]))


def update_digest(manifest: dict[str, Any], data: bytes) -> dict[str, Any]:
    """The manifest, with the size and SHA-256 of different contents."""
    return manifest | {"bytes": len(data), "sha256": hashlib.sha256(data).hexdigest()}


def build_event(sample: Sample, position: int) -> pb.Event:
    fields: dict[str, Any] = {
        "position": position,
        "session_id": "s-1",
        "revision": position + 5,
        "raft_index": position * 3,
        "raft_term": 2,
        "time_ms": (1_700_000_000_123, 951_782_400_000)[position % 2],
        "principal": pb.Principal(),
        "cause": pb.Cause(),
    }
    return pb.Event(**(fields | sample.event_fields | sample.payload))


def format_line(sample: Sample, event: pb.Event, data: bytes, chain_hash: bytes) -> str:
    def text(value: object) -> str:
        return json.dumps(value, ensure_ascii=False)

    fields = {
        "position": text(event.position),
        "time": text(format_time(event.time_ms)),
        "time_ms": text(event.time_ms),
        "session": text(event.session_id),
        "revision": text(event.revision),
        "event": text(sample.event),
        "change": sample.change,
        "principal": sample.principal,
        "cause": sample.cause,
        "raft_index": text(event.raft_index),
        "raft_term": text(event.raft_term),
        "hash": text(chain_hash.hex()),
        "bytes": text(base64.b64encode(data).decode()),
    }
    return "{" + ",".join(f'"{name}":{value}' for name, value in fields.items()) + "}\n"


def export(samples: Sequence[Sample], first: int = 1, signer: Signer | None = SIGNER) -> Export:
    """Export the samples, beginning at position `first`."""
    log: list[bytes] = []
    lines: list[str] = []
    chain_hash = previous = bytes(32)
    for position, sample in enumerate(samples, 1):
        event = build_event(sample, position)
        data = event.SerializeToString(deterministic=True)
        if position == first:
            previous = chain_hash
        chain_hash = hashlib.sha256(chain_hash + data).digest()
        log.append(data)
        if position >= first:
            lines.append(format_line(sample, event, data, chain_hash))
    last = len(log)
    manifest: dict[str, Any] = {
        "format": "snakepit-export/2",
        "form": "jsonl",
        "origin": ORIGIN,
        "first": first,
        "last": last,
        "count": last - first + 1,
        "previous_hash": previous.hex(),
        "last_hash": chain_hash.hex(),
        "frontier": merkle_frontier(log[: first - 1]),
        "root": merkle_root(log).hex(),
    }
    exported = Export(lines, manifest, log)
    exported.manifest = update_digest(manifest, exported.data)
    if signer is not None:
        exported.manifest["checkpoint"] = exported.checkpoint(signer=signer)
    return exported


def check(
    data: bytes,
    manifest: dict[str, Any] | bytes,
    checkpoint: str | None = None,
    old_checkpoint: str | None = None,
    key: str | None = SIGNER.key,
) -> Verified:
    """Verify an export without files."""
    text = manifest if isinstance(manifest, bytes) else json.dumps(manifest, ensure_ascii=False).encode()
    keys = [] if key is None else [_key.read(key)]
    return verify(
        io.BytesIO(data),
        _manifest.read(text),
        keys,
        checkpoints={} if checkpoint is None else {"the checkpoint": checkpoint},
        old_checkpoints={} if old_checkpoint is None else {"the old checkpoint": old_checkpoint},
    )
