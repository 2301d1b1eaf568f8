"""The command line of the verifier, and its output."""

from __future__ import annotations

import argparse
import codecs
import gc
import json
import re
import sys
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple, NoReturn, TextIO

from . import _key, _manifest, _receipt
from ._change import show_time
from ._export import Verified, verify
from ._fault import Fault, Newer, Unusable
from ._line import jobs_for
from ._removals import Removal
from ._timeline import describe

VERIFIED: Final = 0
FAILED: Final = 1
USAGE: Final = 2

ABOUT: Final = "Verify an export of the log, or a session's receipt, without trusting its author."
CODES: Final = "exit codes: 0 verified, 1 does not verify or needs a newer verifier, 2 wrong usage"
# An export comes from others, and can have any text.
_CONTROL: Final = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
# The maximum size of a checkpoint, a manifest and a key.
SMALL_BYTES_MAX: Final = 1024 * 1024
_WITHOUT_KEY: Final = (
    ("signed by", "not checked: no key was given"),
    ("verdict", "consistent, but the author is unknown"),
)


class _Result(NamedTuple):
    """What is printed about a valid file: as JSON, or as labelled lines after the timeline."""

    report: dict[str, object]
    lines: list[tuple[str, str]]
    timeline: list[str]


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise Unusable(message, "see --help")


def main(arguments: Sequence[str]) -> int:
    """Run the command. Returns the exit code."""
    is_json = "--json" in arguments
    # The code creates no reference cycles, so garbage collection would only cost time.
    gc.disable()
    try:
        result = _verify(_flags(arguments))
    except Unusable as error:
        _print_error(error, None, is_json)
        return USAGE
    except Fault as fault:
        _print_error(fault, fault.position, is_json)
        return FAILED
    finally:
        gc.enable()
    _print_result(result, is_json)
    return VERIFIED


def _flags(arguments: Sequence[str]) -> argparse.Namespace:
    parser = _Parser(prog="python -m snakepit.verify", description=ABOUT, epilog=CODES, allow_abbrev=False)
    add = parser.add_argument
    add(
        "export",
        metavar="EXPORT",
        type=Path,
        help="a receipt, or a file of events with EXPORT.manifest.json in its folder",
    )
    add(
        "--checkpoint",
        metavar="FILE",
        type=Path,
        action="append",
        default=[],
        help="signed checkpoint to compare the export with; may be repeated",
    )
    add(
        "--old-checkpoint",
        metavar="FILE",
        type=Path,
        action="append",
        default=[],
        help="earlier checkpoint that must also match; may be repeated",
    )
    add(
        "--key",
        metavar="KEY",
        action="append",
        default=[],
        help="key of the cluster, or a file that contains it; repeat it if the key was rotated",
    )
    add("--timeline", action="store_true", help="print the events of a receipt, once it is verified")
    add("--json", action="store_true", help="write the result as a JSON object")
    return parser.parse_args(arguments)


def _verify(flags: argparse.Namespace) -> _Result:
    keys = [_key.read(_key_text(key)) for key in flags.key]
    checkpoints = _notes(flags.checkpoint, "the checkpoint")
    old_checkpoints = _notes(flags.old_checkpoint, "the old checkpoint")
    export: Path = flags.export
    try:
        with export.open("rb") as file:
            if _receipt.is_receipt(file.peek()):
                timeline: list[str] = []
                authors: dict[int, str] = {}
                on_event = (
                    (lambda event: timeline.append(describe(event, authors))) if flags.timeline else None
                )
                receipt = _receipt.verify(file, keys, checkpoints | old_checkpoints, on_event)
                return _Result(_receipt_report(receipt), _receipt_lines(receipt), timeline)
            if flags.timeline:
                raise Unusable("only a receipt has a timeline", "export one session with --session and --out")
            manifest = _manifest.read(
                _small(export.with_name(export.name + ".manifest.json"), "the manifest")
            )
            jobs = jobs_for(manifest.last - manifest.first + 1)
            verified = verify(
                file, manifest, keys, checkpoints=checkpoints, old_checkpoints=old_checkpoints, jobs=jobs
            )
            return _Result(_report(verified), _lines(verified), [])
    except OSError as error:
        raise Unusable(f"cannot read the export: {error}", "pass the path of the events file") from error


def _key_text(key_or_path: str) -> str:
    path = Path(key_or_path)
    try:
        is_file = path.is_file()
    except (OSError, ValueError):
        is_file = False
    if is_file:
        return _text(path, "the key")
    if "+" not in key_or_path:
        raise Unusable(
            f"{key_or_path} is neither a key nor a file",
            "pass the key itself, or a file that contains it",
        )
    return key_or_path


def _notes(paths: Sequence[Path], label: str) -> dict[str, str]:
    """The texts of checkpoints by label, which includes the path if there are several."""
    labelled = {label if len(paths) == 1 else f"{label} {path}": path for path in paths}
    texts = {name: _text(path, name) for name, path in labelled.items()}
    # Restores the line endings of a signed note. PowerShell writes CRLF, and `jq -r` adds a line.
    return {name: text.rstrip(" \t\r\n").replace("\r\n", "\n") + "\n" for name, text in texts.items()}


def _text(path: Path, label: str) -> str:
    """Decode a file as `snakepit._text` does, which a standalone verifier can't import."""
    content = _small(path, label)
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return content.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise Fault(f"{label} is not {error.encoding.upper()}", "use the original file") from None


def _small(path: Path, label: str) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(SMALL_BYTES_MAX + 1)
    except OSError as error:
        raise Unusable(f"cannot read {label}: {error}", "pass the path of a readable file") from error
    if len(data) > SMALL_BYTES_MAX:
        raise Fault(f"{label} has more than {SMALL_BYTES_MAX} bytes", "use the original file")
    return data


def _report(verified: Verified) -> dict[str, object]:
    manifest = verified.manifest
    return {
        "verified": True,
        "origin": manifest.origin,
        "events": manifest.last - manifest.first + 1,
        "first": manifest.first,
        "last": manifest.last,
        "root": b64encode(manifest.root).decode(),
        "hash": manifest.last_hash.hex(),
        "compared": [{"what": item.label, "size": item.checkpoint.size} for item in verified.compared],
        "signed_by": verified.signed_by,
        "signed_to": verified.signed_to,
        **_removals_report(manifest.removals),
    }


def _removals_report(removals: Sequence[Removal]) -> dict[str, object]:
    return {"removals": [removal.as_json() for removal in removals]} if removals else {}


def _lines(verified: Verified) -> list[tuple[str, str]]:
    """The result as text."""
    manifest = verified.manifest
    lines = [
        ("log", manifest.origin),
        ("events", str(manifest.last - manifest.first + 1)),
        ("positions", f"{manifest.first} to {manifest.last}"),
        ("root", b64encode(manifest.root).decode()),
    ]
    lines += [("removed", removal.describe()) for removal in manifest.removals]
    if verified.compared:
        compared = [f"{item.label} of size {item.checkpoint.size}" for item in verified.compared]
        lines.append(("compared", ", ".join(compared)))
    if manifest.first > 1:
        # The tree also covers earlier events. The hashes of the chain are in no checkpoint.
        lines.append(("chain", f"continues from {manifest.previous_hash.hex()[:12]}, which is not signed"))
    if verified.signed_by is None:
        return [*lines, *_WITHOUT_KEY]
    lines.append(("signed by", verified.signed_by))
    if verified.signed_to < manifest.last:
        unsigned = f"{max(verified.signed_to + 1, manifest.first)} to {manifest.last}"
        lines.append(("verdict", f"verified up to {verified.signed_to}, {unsigned} is not signed"))
    else:
        lines.append(("verdict", "verified"))
    return lines


def _receipt_report(receipt: _receipt.Receipt) -> dict[str, object]:
    statement = receipt.statement
    return {
        "verified": True,
        "origin": statement.origin,
        "session": statement.session,
        "events": statement.events,
        "size": statement.size,
        "time": show_time(statement.time_ms),
        "root": b64encode(statement.root).decode(),
        "releases": statement.releases,
        "other_code": receipt.other_code,
        "omits": _receipt.OMITS,
        "compared": [{"what": item.label, "size": item.checkpoint.size} for item in receipt.compared],
        "signed_by": receipt.signed_by,
        **_removals_report(statement.removals),
    }


def _receipt_lines(receipt: _receipt.Receipt) -> list[tuple[str, str]]:
    statement = receipt.statement
    end = f"position {statement.size}, {show_time(statement.time_ms)}"
    lines = [
        ("log", statement.origin),
        ("session", statement.session),
        ("events", f"{statement.events}, complete up to {end}"),
        ("omits", _receipt.OMITS),
    ]
    lines += [("removed", removal.describe()) for removal in statement.removals]
    if statement.removals:
        lines.append(("note", "an earlier session with this id may be among the removed events"))
    lines += [("release", digest) for digest in statement.releases]
    lines += [("code", f"{code}, which is not a known release") for code in receipt.other_code]
    for item in receipt.compared:
        size = item.checkpoint.size
        rest = "; later events rest on the signature alone" if size < statement.position else ""
        lines.append(("compared", f"{item.label} of size {size}{rest}"))
    if receipt.signed_by is None:
        return [*lines, *_WITHOUT_KEY]
    return [*lines, ("signed by", receipt.signed_by), ("verdict", "verified")]


def _print_result(result: _Result, is_json: bool) -> None:
    if is_json:
        timeline = {"timeline": result.timeline} if result.timeline else {}
        _write(sys.stdout, json.dumps(result.report | timeline, indent=2))
        return
    if result.timeline:
        _write(sys.stdout, "\n".join(map(_one_line, result.timeline)) + "\n")
    for name, value in result.lines:
        _write(sys.stdout, f"{name:<11}{_one_line(value)}")


def _print_error(error: Fault | Unusable, position: int | None, is_json: bool) -> None:
    message, hint = error.message, error.hint
    if is_json:
        report = {
            "verified": False,
            "needs_newer_verifier": isinstance(error, Newer),
            "error": message,
            "hint": hint,
            "position": position,
        }
        _write(sys.stdout, json.dumps(report, indent=2))
        return
    location = "" if position is None else f"event {position}: "
    _write(sys.stderr, f"error: {location}{_one_line(message)}\nhint: {hint}")


def _one_line(text: str) -> str:
    return text.replace("\n", "\\n")


def _write(stream: TextIO, text: str) -> None:
    """Write a line, with escapes for characters that would control the terminal, or that it cannot show."""
    text = _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
    encoding = stream.encoding or "utf-8"
    stream.write(text.encode(encoding, "backslashreplace").decode(encoding) + "\n")
