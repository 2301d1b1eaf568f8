"""A demo of Snakepit: three nodes share a search on digits. The leader is killed, and then the node of a job.

``scripts/demo`` installs what this needs and runs it. The exit code is 0 if every trial has a score, the job
has succeeded, all nodes have the same log, and replaying the log gives the state that the nodes serve.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from snakepit import LocalCluster
from snakepit.errors import SnakepitError

BOLD, DIM, GREEN, RED, PLAIN = "\033[1m", "\033[2m", "\033[32m", "\033[31m", "\033[0m"
if not sys.stdout.isatty() or "NO_COLOR" in os.environ:
    BOLD = DIM = GREEN = RED = PLAIN = ""

SESSION = "digits"
SESSIONS = 6
CATCH_UP_S = 30.0
SPLITS = 8
JOB_S = 120.0
# The default is 10 s, which suits slower networks.
NODE_TIMEOUT_S = 3


def main() -> int:
    """Run the demo; return 0 if all checks passed."""
    flags = _flags()
    folder = Path(tempfile.mkdtemp(prefix="snakepit-demo-"))
    settings = {"SNAKEPIT_JOBS__NODE_TIMEOUT_MS": str(1000 * NODE_TIMEOUT_S)}
    cluster = LocalCluster(
        3,
        adapter="snakepit.demo.digits",
        workers=1,
        dir=folder,
        base_port=flags.base_port,
        environment=settings,
    )
    started = time.monotonic()
    with cluster:
        say("three nodes are running", f"{time.monotonic() - started:.1f} s, data in {folder}")
        ok, best = _search(cluster, folder / "steps.jsonl", flags.trials)
        ok = ok and _validate(cluster, best["params"])
        ok = _audit(cluster, best.get("session", "")) and ok
    if ok and not flags.keep:
        shutil.rmtree(folder)
    else:
        say("data directory", str(folder))
    if flags.keep:
        ok = _keep_running(folder) and ok
    else:
        say("to see it in a browser", "scripts/demo --keep leaves the cluster running, with its console")
    print(f"\n{GREEN}{BOLD}all checks passed{PLAIN}" if ok else f"\n{RED}{BOLD}a check failed{PLAIN}")
    return 0 if ok else 1


def _flags() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/demo", description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--trials", type=int, default=48, help="number of trials (48)")
    parser.add_argument("--base-port", type=int, default=7001, help="first port of the cluster (7001)")
    parser.add_argument("--keep", action="store_true", help="keep the data, and leave the cluster running")
    return parser.parse_args()


def _search(cluster: LocalCluster, steps: Path, trials: int) -> tuple[bool, dict[str, Any]]:
    """Run the search. Kill the leader after a third of the trials, and start it again after two thirds.

    Returns whether all trials have a score, and the best one.
    """
    kill_at, start_at = trials // 3, 2 * trials // 3
    say(
        "searching",
        f"{trials} trials in {SESSIONS} concurrent sessions; parameters and scores are typed variables",
    )
    print(f"{DIM}{'trial':>5}  {'session':<9} {'node':<6} {'score':>6}  {'ms':>5}  parameters{PLAIN}")
    command = [sys.executable, "-m", "snakepit.demo", "--endpoints", ",".join(cluster.endpoints)]
    command += ["--events", str(steps), "--trials", str(trials)]
    command += ["--sessions", str(SESSIONS), "--session", SESSION]
    killed = 0
    done: dict[int, dict[str, Any]] = {}
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as driver:
        assert driver.stdout is not None
        for number, line in enumerate(driver.stdout, start=1):
            trial = json.loads(line)
            done[trial["trial"]] = trial
            _show(trial)
            if number == kill_at:
                killed = cluster.leader()
                cluster.kill(killed)
                print(f"{RED}       the leader, node {killed}, got SIGKILL; the others continue{PLAIN}")
            if number == start_at and killed:
                cluster.start(killed)
                print(f"{GREEN}       node {killed} was started again{PLAIN}")
        errors = driver.stderr.read() if driver.stderr else ""
    if driver.returncode != 0:
        print(errors, file=sys.stderr)
        return False, {}
    summary = json.loads(steps.read_text().splitlines()[-1])
    by_node = ", ".join(f"node {node}: {count}" for node, count in summary["trials_by_node"].items())
    say("the search is done", f"best score {summary['best_score']:.4f} in trial {summary['best_trial']}")
    say("trials by node", by_node)
    say("longest pause of a session", f"{summary['largest_gap_ms']:.0f} ms, including the failover")
    return bool(summary["trials"] == trials), done[summary["best_trial"]]


def _validate(cluster: LocalCluster, params: dict[str, Any]) -> bool:
    """Submit a job, and kill its node in the middle. Return whether another node has finished it."""
    with cluster.connect() as client:
        session = client.create_session("validation")
        job = session.submit("validate", job_name="best", params=params, splits=SPLITS, pause_s=0.4)
        say("validating the best trial", f"the job {job.id} scores it on {SPLITS} other splits of the data")
        killed, shown, deadline = 0, 0, time.monotonic() + JOB_S
        while time.monotonic() < deadline:
            status, scores = job.status(), session.get("scores", [])
            for number, score in enumerate(scores[shown:], start=shown + 1):
                print(f"{number:>5}  attempt {status.attempt} node {status.node_id} {score:.4f}", flush=True)
            shown = len(scores)
            if status.has_ended:
                break
            if not killed and status.state == "running" and shown >= 2:
                killed = status.node_id
                cluster.kill(killed)
                outlook = f"after {NODE_TIMEOUT_S} s of silence, another node continues"
                print(f"{RED}       its node {killed} got SIGKILL; {outlook}{PLAIN}", flush=True)
            time.sleep(0.05)
        mean = job.result(timeout_s=0)
    say("the job is done", f"mean score {mean:.4f}; these are its attempts")
    is_shown = _run(cluster, "job", "show", job.id)
    if killed:
        cluster.start(killed)
        print(f"{GREEN}       node {killed} was started again{PLAIN}")
    return is_shown and shown == SPLITS and killed not in (0, status.node_id)


def _show(trial: dict[str, Any]) -> None:
    parameters = " ".join(f"{name}={_short(value)}" for name, value in trial["params"].items())
    location = f"{trial['session']:<9} node {trial['node']}"
    columns = f"{trial['trial']:>5}  {location} {trial['score']:.4f}  {trial['ms']:>5.0f}"
    print(f"{columns}  {DIM}{parameters}{PLAIN}", flush=True)


def _short(value: Any) -> str:
    return f"{value:.3g}" if isinstance(value, float) else str(value)


def _audit(cluster: LocalCluster, best_session: str) -> bool:
    """Wait until all nodes have the same log. Replay each log and compare it with the node's state."""
    deadline = time.monotonic() + CATCH_UP_S
    while True:
        nodes = cluster.status()
        heads = {node.get("chain_head") for node in nodes}
        if len(heads) == 1 and None not in heads:
            break
        if time.monotonic() > deadline:
            print(f"{RED}the nodes have different logs after {CATCH_UP_S:.0f} s: {heads}{PLAIN}")
            return False
        time.sleep(0.1)
    position = int(nodes[0]["position"])
    say("all nodes have caught up", f"{position} events, chain head {str(heads.pop())[:16]}…")
    say("replaying and verifying the log of each node")
    is_valid = _run(cluster, "log", "verify")
    if not best_session:
        return is_valid
    say("who found the best score", f"the newest change is the first row; session {best_session}")
    return _run(cluster, "var", "blame", "best_score", "--session", best_session) and is_valid


def _keep_running(folder: Path) -> bool:
    """Start the nodes again, so that they outlive this process. The command prints the console's address."""
    say("starting the cluster again, with all its sessions")
    command = [os.environ["SNAKEPIT_BIN"], "cluster", "up", "--detach", "--dir", str(folder)]
    return subprocess.run(command, check=False).returncode == 0


def _run(cluster: LocalCluster, *arguments: str) -> bool:
    """Run the command ``snakepit``, which prints its result. Return whether it succeeded."""
    command = [os.environ["SNAKEPIT_BIN"], *arguments, "--endpoints", ",".join(cluster.endpoints)]
    return subprocess.run(command, check=False).returncode == 0


def say(text: str, detail: str = "") -> None:
    """Print one line about the progress."""
    print(f"{BOLD}▸ {text}{PLAIN}{f'  {detail}' if detail else ''}", flush=True)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SnakepitError as error:
        sys.exit(f"error: {error}\nhint: {error.hint}")
