"""Modified exports: the verifier must reject all of them with a Fault."""

from __future__ import annotations

import base64
import copy
import hashlib
import json
import os
import random
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from snakepit._proto import events_v1_pb2 as pb
from snakepit.verify._fault import Fault
from snakepit.verify._forms import FORMATS
from tests.verify.exports import (
    ORIGIN,
    SIGNER,
    Export,
    Signer,
    build_event,
    check,
    export,
    format_line,
    merkle_root,
    update_digest,
)
from tests.verify.samples import SAMPLES

MUTATIONS = 10_000
EVENTS = 12
OTHER = Signer("test-cluster", b"\x01" * 32)
# Markers around numbers that Python would round or write differently.
OPEN, CLOSE = "\ue000", "\ue001"


@dataclass
class Case:
    """An export, the numbers of its samples, and the checkpoint that its auditor has."""

    exported: Export
    samples: list[int]
    first: int
    checkpoint: str | None


Mutated = tuple[bytes, dict[str, Any] | bytes, str | None]


def cases() -> Iterator[Case]:
    for start in range(0, len(SAMPLES), 8):
        numbers = [(start + step) % len(SAMPLES) for step in range(EVENTS)]
        samples = [SAMPLES[number] for number in numbers]
        for first in (1, 6, 8, 9):
            exported = export(samples, first)
            for checkpoint in (None, exported.checkpoint()):
                yield Case(exported, numbers, first, checkpoint)


def keep_number(text: str) -> object:
    return int(text) if len(text) < 20 and str(int(text)) == text else f"{OPEN}{text}{CLOSE}"


def parse_json(text: str) -> Any:
    return json.loads(text, parse_int=keep_number, parse_float=lambda number: f"{OPEN}{number}{CLOSE}")


def parse_rounded(text: str) -> Any:
    """Parse JSON, without digits that a float32 cannot represent."""
    return json.loads(
        text, parse_int=keep_number, parse_float=lambda number: f"{OPEN}{float(number):.5e}{CLOSE}"
    )


def format_json(value: Any) -> str:
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return text.replace(f'"{OPEN}', "").replace(f'{CLOSE}"', "")


def paths_in(value: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    yield path
    if isinstance(value, dict | list):
        for name, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from paths_in(item, (*path, name))


def mutate_value(draw: random.Random, value: Any) -> Any:
    """A different value, mostly of the same type."""
    if draw.random() < 0.1:
        return draw.choice([None, True, False, 0, 1, "", "x", [], {}, f"{OPEN}1.5{CLOSE}", -(2**70)])
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return draw.choice(
            [value + 1, value - 1, -value - 1, value * 2 + 1, str(value), f"{OPEN}{value}.0{CLOSE}"]
        )
    if isinstance(value, str) and value.startswith(OPEN):
        number = value.strip(OPEN + CLOSE)
        return OPEN + (number[1:] if number.startswith("-") else f"-{number}") + CLOSE
    if isinstance(value, str):
        index = draw.randrange(len(value) + 1)
        new = draw.choice("aZ0=+/ \n\x00é\u2028-")
        return draw.choice(
            [value[:index] + new + value[index:], value[:index] + new + value[index + 1 :], value[:index]]
        )
    if isinstance(value, list):
        return draw.choice([[*value, None], value[:-1], value[::-1], [*value, *value]])
    if isinstance(value, dict):
        return draw.choice([{**value, "x": None}, dict(list(value.items())[1:]), {}, {"": value}])
    return draw.choice([0, False, "", "null"])


def mutate_one(draw: random.Random, value: Any) -> Any:
    """A copy in which one value is different or missing."""
    original = json.dumps(value, sort_keys=True)
    paths = [path for path in paths_in(value) if path]
    while True:
        changed = copy.deepcopy(value)
        *parents, key = draw.choice(paths)
        container = changed
        for step in parents:
            container = container[step]
        if draw.random() < 0.15:
            del container[key]
        else:
            container[key] = mutate_value(draw, container[key])
        if json.dumps(changed, sort_keys=True) != original:
            return changed


def flip(draw: random.Random, data: bytes) -> bytes:
    index = draw.randrange(len(data))
    return data[:index] + bytes([data[index] ^ (1 << draw.randrange(8))]) + data[index + 1 :]


def flip_bit(draw: random.Random, case: Case) -> Mutated:
    return flip(draw, case.exported.data), case.exported.manifest, case.checkpoint


def flip_bit_and_update_digest(draw: random.Random, case: Case) -> Mutated:
    def content(data: bytes) -> str | None:
        try:
            lines = data.decode().split("\n")
            return json.dumps([parse_rounded(line) if line else None for line in lines], sort_keys=True)
        except ValueError:
            return None

    original = content(case.exported.data)
    while True:
        data = flip(draw, case.exported.data)
        if content(data) != original:
            return data, update_digest(case.exported.manifest, data), case.checkpoint


def mutate_lines(draw: random.Random, case: Case) -> Mutated:
    changed = list(case.exported.lines)
    index, target = draw.randrange(len(changed)), draw.randrange(len(changed))
    match draw.randrange(5):
        case 0:
            del changed[index]
        case 1:
            changed.insert(target, changed[index])
        case 2:
            target = (index + 1) % len(changed) if len(changed) > 1 else index
            changed[index], changed[target] = changed[target], changed[index]
        case 3:
            changed.insert(target, draw.choice(["\n", "{}\n", "null\n", " \n"]))
        case _:
            changed[index] = draw.choice(
                ["", "\n", " " + changed[index], changed[index][:-1] + "\r\n", changed[index] + "\n"]
            )
    if changed == case.exported.lines:
        del changed[index]
    data = "".join(changed).encode()
    manifest = case.exported.manifest
    if draw.random() < 0.7:
        manifest = update_digest(manifest, data)
    if draw.random() < 0.2:
        count = len(changed)
        manifest = manifest | {"count": count, "last": manifest["first"] + count - 1}
    return data, manifest, case.checkpoint


def truncate(draw: random.Random, case: Case) -> Mutated:
    data = case.exported.data[: draw.randrange(len(case.exported.data))]
    manifest = update_digest(case.exported.manifest, data) if draw.random() < 0.7 else case.exported.manifest
    return data, manifest, case.checkpoint


def mutate_field(draw: random.Random, case: Case) -> Mutated:
    changed = list(case.exported.lines)
    index = draw.randrange(len(changed))
    changed[index] = format_json(mutate_one(draw, parse_json(changed[index]))) + "\n"
    data = "".join(changed).encode()
    return data, update_digest(case.exported.manifest, data), case.checkpoint


def forge_event(draw: random.Random, case: Case) -> Mutated:
    """A different event, with everything after it made consistent, except the signature."""
    position = draw.randrange(case.first, EVENTS + 1)
    log = list(case.exported.log)
    chain_hash = bytes.fromhex(case.exported.manifest["previous_hash"])
    changed = []
    for current in range(case.first, EVENTS + 1):
        sample = SAMPLES[case.samples[current - 1]]
        event = build_event(sample, current)
        if current == position:
            event.raft_term = 2**40
            event.revision = draw.randrange(2**50)
        log[current - 1] = event.SerializeToString(deterministic=True)
        if current == position and draw.random() < 0.3:
            # Add a field that exports do not show, or one that readers of the current schema would ignore.
            event.answer.CopyFrom(pb.Answer(done=pb.DoneAnswer(existed=True)))
            log[current - 1] = event.SerializeToString(deterministic=True) + draw.choice(
                [b"", b"\xa0\x06\x00"]
            )
        chain_hash = hashlib.sha256(chain_hash + log[current - 1]).digest()
        changed.append(format_line(sample, event, log[current - 1], chain_hash))
    root = merkle_root(log)
    data = "".join(changed).encode()
    manifest = update_digest(case.exported.manifest, data) | {
        "last_hash": chain_hash.hex(),
        "root": root.hex(),
    }
    match draw.randrange(3):
        case 0:
            manifest["checkpoint"] = OTHER.note(EVENTS, root)
        case 1 if case.checkpoint is not None:
            del manifest["checkpoint"]
        case _:
            text, _, line = case.exported.checkpoint().partition("\n\n")
            new = f"{ORIGIN}\n{EVENTS}\n{base64.b64encode(root).decode()}"
            manifest["checkpoint"] = draw.choice([f"{text}\n\n{line}", f"{new}\n\n{line}"])
    return data, manifest, case.checkpoint


def mutate_manifest(draw: random.Random, case: Case) -> Mutated:
    manifest = case.exported.manifest
    # Later formats only add events and fields, so this export is also a valid one of those.
    equivalent = (manifest, *(manifest | {"format": name} for name in FORMATS[2:]))
    if draw.random() < 0.3:
        text = json.dumps(manifest, ensure_ascii=False).encode()
        while True:
            changed = flip(draw, text)
            try:
                if json.loads(changed) in equivalent:
                    continue
            except ValueError:
                pass
            return case.exported.data, changed, case.checkpoint
    if draw.random() < 0.1:
        name = draw.choice(list(manifest))
        duplicated = json.dumps(manifest)[:-1] + f", {json.dumps(name)}: {json.dumps(manifest[name])}}}"
        return case.exported.data, duplicated.encode(), case.checkpoint
    while True:
        changed_manifest = mutate_one(draw, manifest)
        if changed_manifest == equivalent[1]:
            continue
        # If the auditor has a checkpoint, the one in the manifest may be missing.
        if case.checkpoint is None or "checkpoint" in changed_manifest:
            return case.exported.data, format_json(changed_manifest).encode(), case.checkpoint


def mutate_checkpoint(draw: random.Random, case: Case) -> Mutated:
    note = case.exported.checkpoint()
    root = merkle_root(case.exported.log)
    changed: str | None = None
    while changed is None or changed == note:
        match draw.randrange(6):
            case 0:
                try:
                    changed = flip(draw, note.encode()).decode()
                except UnicodeDecodeError:
                    changed = None
            case 1:
                changed = OTHER.note(EVENTS, root)
            case 2:
                changed = SIGNER.note(EVENTS, hashlib.sha256(root).digest())
            case 3:
                changed = SIGNER.note(draw.choice([*range(EVENTS), EVENTS + 1, 2**64 - 1]), root)
            case 4:
                changed = SIGNER.note(EVENTS, root, ORIGIN + draw.choice("0aé"))
            case _:
                changed = mutate_value(draw, note) or ""
                if not isinstance(changed, str):
                    changed = None
    return case.exported.data, case.exported.manifest, changed


MUTATION_KINDS = (
    flip_bit,
    flip_bit_and_update_digest,
    mutate_lines,
    truncate,
    mutate_field,
    mutate_field,
    forge_event,
    mutate_manifest,
    mutate_checkpoint,
)


def test_every_mutation_is_detected() -> None:
    seed = int(
        os.environ.get("SNAKEPIT_VERIFY_SEED") or os.environ.get("SNAKEPIT_SEED") or secrets.randbits(32)
    )
    print(f"SNAKEPIT_VERIFY_SEED={seed}")
    draw = random.Random(seed)
    all_cases = list(cases())
    for case in all_cases:
        check(case.exported.data, case.exported.manifest, case.checkpoint)
    for number in range(MUTATIONS):
        case = draw.choice(all_cases)
        mutation = draw.choice(MUTATION_KINDS)
        data, manifest, checkpoint = mutation(draw, case)
        description = f"seed {seed}: change {number}, {mutation.__name__}"
        try:
            check(data, manifest, checkpoint)
        except Fault as fault:
            message = fault.message
        except Exception as error:
            raise AssertionError(f"{description} caused {error!r}") from error
        else:
            raise AssertionError(f"{description} was not detected")
        assert message, description
        assert message.isprintable(), description
