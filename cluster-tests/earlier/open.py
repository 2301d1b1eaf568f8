"""Opens recorded data with today's program, and checks that its users lose nothing.

Usage: open.py FORMAT cluster|stopped DIR [restore]

SNAKEPIT_BIN is the program, and this Python needs today's package. DIR must be empty. The script opens the
data twice: the first start may write a new format, which the second one must be able to read. With `restore`,
a new cluster begins with the data instead. The exit code is 1 if anything differs.
"""

import gzip
import json
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
# These answers depend on the machine and the time: folders, terms, workers, and a lock that ends after a day.
NOT_COMPARED = {
    "applied.json",
    "killed.json",
    "locks.json",
    "notes.json",
    "segments.json",
    "status.json",
    "verify.json",
}
# A restored cluster has other members.
NOT_RESTORED = {"members.json"}
# The scripts that use the opened data change these answers, and sessions whose ids begin like this.
WRITTEN_ANSWERS = {"blame.json", "blame-commits.json", "last-backup.json"}
WRITTEN_SESSIONS = (
    *("calls", "requests", "types", "commits", "free", "lists"),
    *("team-a/", "adk/", "key-value/", "langgraph/", "openai-agents/"),
)
# The content of these fields belongs to users, so a release adds nothing to it.
OF_USERS = (".value", ".json", ".metadata")


def main(format_name: str, name: str, folder: Path, is_restored: bool) -> int:
    """Open the data, compare all answers, write, and open the data again."""
    expected = HERE / format_name / "expected" / name
    unpack(HERE / format_name / f"{name}.tar.xz", folder, name)
    os.chdir(folder)  # Workers look for adapters here.
    if (HERE / format_name / "repeat.py").exists():
        return open_with_own_scripts(HERE / format_name, name)

    left_out = NOT_COMPARED | NOT_RESTORED if is_restored else NOT_COMPARED

    try:
        if is_restored:
            restore(name)
        else:
            snakepit("cluster", "up", "--detach", "--dir", name)
        record = json.loads(Path(name, "cluster.json").read_text("utf-8"))
        endpoints = ",".join(node["client"] for node in record["nodes"])
        differences = compare(expected, ask(name, endpoints, expected, "first"), left_out, written=())
        snakepit("log", "verify", "--endpoints", endpoints)
        scripts = {"repeat.py": [endpoints, str(expected)]}
        # How the cluster has got its data makes no difference to files and frameworks.
        if int(format_name.removeprefix("format-")) >= 2 and not is_restored:
            scripts["kept_files.py"] = [endpoints, str(expected)]
            if name == "stopped":
                scripts["frameworks.py"] = ["read", endpoints]
        differences += run_together(scripts)
        snakepit("cluster", "down", "--dir", name)
        snakepit("cluster", "up", "--detach", "--dir", name)
        second = ask(name, endpoints, expected, "second")
        differences += compare(expected, second, left_out | WRITTEN_ANSWERS, WRITTEN_SESSIONS)
        differences += disagreements(endpoints)
        rate = snakepit(
            "var", "get", "rate", "--session", "types", "--endpoints", endpoints, "--principal", "root"
        )
        if float(rate) != 3 / 60:
            differences.append(f"the value that repeat.py wrote last is {rate}")
    finally:
        # A failed restore leaves no cluster, and its error must stay the last one.
        if Path(name, "cluster.json").exists():
            snakepit("cluster", "down", "--dir", name)
    for difference in differences:
        print(f"DIFFERENT: {difference}")
    return bool(differences)


def open_with_own_scripts(recording: Path, name: str) -> int:
    """Open a recording that has its own scripts for collecting answers and repeating requests."""
    expected = recording / "expected" / name
    for module in recording.glob("recorded_*.py"):
        shutil.copy(module, ".")
    record = json.loads(Path(name, "cluster.json").read_text("utf-8"))
    endpoints = ",".join(node["client"] for node in record["nodes"])
    try:
        snakepit("cluster", "up", "--detach", "--dir", name)
        answers = ask(name, endpoints, expected, "first", recording)
        differences = [
            file.name
            for file in expected.iterdir()
            if file.name not in NOT_COMPARED and lost(read_corrected(file), read(answers / file.name))
        ]
        command = [sys.executable, recording / "repeat.py", endpoints, expected]
        repeated = subprocess.run(command, check=False, text=True, encoding="utf-8", stdout=subprocess.PIPE)
        print(repeated.stdout)
        if repeated.returncode != 0 or "skipped: " in repeated.stdout:
            differences.append("repeat.py: see above")
        # The first start may have written a new format.
        snakepit("cluster", "down", "--dir", name)
        snakepit("cluster", "up", "--detach", "--dir", name)
        differences += disagreements(endpoints)
    finally:
        snakepit("cluster", "down", "--dir", name)
    for difference in differences:
        print(f"DIFFERENT: {difference}")
    return bool(differences)


def disagreements(endpoints: str) -> list[str]:
    """Write through each node, then check that all nodes have these writes, and the same log and rows."""
    nodes = endpoints.split(",")
    snakepit("session", "create", "after-upgrade", "--endpoints", endpoints)
    session = ("--session", "after-upgrade")
    for node in nodes:
        snakepit("var", "add", "count", "1", *session, "--endpoints", node)
    counts = [int(snakepit("var", "get", "count", *session, "--endpoints", node)) for node in nodes]
    # This command fails if the hash chains or the rows of two nodes differ.
    reports = json.loads(snakepit("log", "verify", "--endpoints", endpoints, "-o", "json"))
    return [
        *lost([len(nodes)] * len(nodes), counts, "the count on node"),
        *lost([True] * len(nodes), [report["ok"] for report in reports], "the verification of node"),
    ]


def snakepit(*arguments: str) -> str:
    """The output of a command, which must succeed."""
    command = [os.environ["SNAKEPIT_BIN"], *arguments]
    done = subprocess.run(command, check=False, text=True, encoding="utf-8", stdout=subprocess.PIPE)
    if done.returncode != 0:
        sys.exit(f"`snakepit {' '.join(arguments)}` ended with code {done.returncode}:\n{done.stdout}")
    return done.stdout


def unpack(archive: Path, folder: Path, name: str) -> None:
    """Unpack a recorded cluster, and replace the recorded folder in its settings."""
    with tarfile.open(archive) as recording:
        recording.extractall(folder, filter="tar")
    shutil.copy(HERE / "recorded_tools.py", folder)
    for settings in folder.glob(f"{name}/node-*/node.toml"):
        recorded = f"/var/tmp/snakepit/{archive.parent.name}"
        settings.write_text(settings.read_text("utf-8").replace(recorded, str(folder)), "utf-8")


def restore(name: str) -> None:
    """Start a new cluster with the data of the unpacked one."""
    Path(name).rename("old")
    snakepit("cluster", "up", "--detach", "--dir", name, "--from", "old")


def run_together(scripts: dict[str, list[str]]) -> list[str]:
    """Run scripts of this folder, which write to different sessions. Returns a line for each that fails."""
    started = {
        script: subprocess.Popen([sys.executable, HERE / script, *arguments])
        for script, arguments in scripts.items()
    }
    return [f"{script}: see above" for script, process in started.items() if process.wait() != 0]


def ask(name: str, endpoints: str, expected: Path, out: str, scripts: Path = HERE) -> Path:
    """Collect today's answers in a folder."""
    command = [sys.executable, scripts / "answers.py", name, endpoints, expected / "applied.json", out]
    subprocess.run(command, check=True)
    return Path(out)


def compare(expected: Path, answers: Path, left_out: set[str], written: tuple[str, ...]) -> list[str]:
    """All differences between recorded and today's answers, except in sessions that were written to since."""
    differences = []
    for file in sorted(expected.iterdir()):
        if file.name not in left_out:
            old, new = (
                essential(read(folder / file.name), file.name, written) for folder in (expected, answers)
            )
            if file.name == "variables.json.gz":
                add_long_lists(old, read(expected / "exports.json.gz"))
            differences += [f"{file.name}{place}" for place in lost(old, new)][:5]
    return differences


def add_long_lists(variables: Any, exports: Any) -> None:
    """Correct a wrong answer: `var ls` showed a long list as null. The recorded export has its items."""
    for session, listed in variables.items():
        for variable in listed if isinstance(listed, list) else ():
            if variable["type"] == "list" and variable["value"] is None:
                exported = {each["name"]: each["value"] for each in exports[session]["variables"]}
                variable["value"] = exported[variable["name"]]["json"]


def read_corrected(file: Path) -> Any:
    """Correct a wrong answer: `log replay` showed a packed string of digits as a number."""
    answer = read(file)
    for event in answer if file.name == "replay.json.gz" else ():
        if (event["session"], event["event"]) == ("packed", "JobSubmitted"):
            arguments = event["change"]["values"]["arguments"]
            arguments["value"] = str(arguments["value"])
    return answer


def read(file: Path) -> Any:
    """The content of a file: a text, or JSON, or a list of JSON lines."""
    data = file.read_bytes()
    text = (gzip.decompress(data) if file.suffix == ".gz" else data).decode()
    if ".jsonl" in file.name and ".manifest" not in file.name:
        return [json.loads(line) for line in text.split("\n") if line]
    return json.loads(text) if ".json" in file.name else text


def essential(answer: Any, name: str, written: tuple[str, ...]) -> Any:
    """The part of an answer that every release must give. README.md says which one it is."""
    if name == "events.jsonl.gz":
        return [{key: event[key] for key in ("position", "bytes", "hash")} for event in answer]
    if name == "events.jsonl.manifest.json":
        return {key: answer[key] for key in ("first", "last", "count", "root", "last_hash")}
    if name == "pools.json":
        of_cluster = [pool for pool in answer if pool["origin"] == "cluster"]
        return {pool["name"]: {key: pool[key] for key in ("version", "definition")} for pool in of_cluster}
    if name == "sessions.json":
        # The recorded lock ends after a day.
        return {
            session["id"]: session | {"locks": 0}
            for session in answer
            if not session["id"].startswith(written)
        }
    if name == "programs.json":
        # FastMCP's store moves its entries to sessions with the same ids.
        return answer | {"": [program for program in answer[""] if not program["id"].startswith(written)]}
    if name in {"exports.json.gz", "variables.json.gz"}:
        return {session: value for session, value in answer.items() if not session.startswith(written)}
    if name == "replay.jsonl.gz":
        for event in answer:
            for call in event["change"].get("calls", []):
                call.pop("started", None)  # The first release gave this time another name.
    return answer


def lost(old: Any, new: Any, place: str = "") -> list[str]:
    """The places where something recorded is missing or different. Later releases may add fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        gone = [f"{place}.{key} is missing" for key in old.keys() - new.keys()]
        if place.endswith(OF_USERS):
            gone += [f"{place}.{key} is new" for key in new.keys() - old.keys()]
        return gone + [
            line for key in old.keys() & new.keys() for line in lost(old[key], new[key], f"{place}.{key}")
        ]
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return [
            line
            for at, pair in enumerate(zip(old, new, strict=True))
            for line in lost(*pair, f"{place}[{at}]")
        ]
    if place.endswith(".expires") and old and new and new >= old:
        return []  # An outage extends the deadlines of sessions and programs.
    if place.endswith(".revision") and "[" not in place and new == old + 1:
        return []  # The first read of a day records a use of the session.
    # In Python, 1, 1.0 and True are equal.
    is_same = type(old) is type(new) and old == new
    return [] if is_same else [f"{place} is {new!r:.200} instead of {old!r:.200}"]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2], Path(sys.argv[3]).resolve(), sys.argv[4:] == ["restore"]))
