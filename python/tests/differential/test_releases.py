"""Each earlier Python package, as a worker of today's node, gives the same outcomes as today's package.

To add a program, put it into the module for the features that it needs, and its outcome into `OUTCOMES`.
"""

from __future__ import annotations

import contextlib
import functools
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from snakepit import errors
from tests.jobs.nodes import Nodes, state_at_end, wait_for_state
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

ROOT = Path(__file__).parents[3]
TODAY = "today"
# The commit of each release, and the programs that it has the features for.
RELEASES = {
    "preview": ("c6b1f7f", ["call"]),
    "0.1.0": ("9c13eb7", ["call"]),
    "0.2.0": ("9dba42b", ["call"]),
    "0.3.0": ("0e69e7b8", ["call", "job"]),
    "0.4.0": ("891b3840", ["call", "job", "step"]),
    "0.5.0": ("d647112f", ["call", "job", "step", "wait"]),
    "0.6.0": ("07025ba7", ["call", "job", "step", "wait", "workflow"]),
    "0.7.0": ("3cf75694", ["call", "job", "step", "wait", "workflow"]),
    "0.8.0": ("8c924b53", ["call", "job", "step", "wait", "workflow"]),
    "0.9.0": ("913a022b", ["call", "job", "step", "wait", "workflow"]),
    TODAY: ("", ["call", "job", "step", "wait", "workflow"]),
}
ARGUMENTS = {"typed_arguments": {"line": {"size": "s", "price": "1"}, "day": "2030-01-02", "pair": [1, 2]}}
OUTCOMES: dict[str, dict[str, Any]] = {
    "call": {
        "plain_values": {"numbers": [1, 2.0, 2**70], "text": "é\n", "nothing": None, "truth": False},
        "rich_values": [{"size": "s", "price": "0.10"}, "2030-01-02", [1, 3], b"\xff"],
        "typed_arguments": ["Line", "date", "tuple"],
        "raises": "raises KeyError",
        "own_timeout": "timed out",
        "variable_types": "(5.0, 'false')",
    },
    "job": {"plain_retry": [1, 2], "atomic_retry": [2], "final_error": "raises ValueError", "last_item": "b"},
    "step": {
        "converted_results": ["Verdict", "dict", "float", "ChatCompletionMessage"],
        "text_for_bool": "raises Invalid",
        "violated_constraint": "raises Invalid",
        "none_for_text": "NoneType",
        "sdk_subclass": {"user_name": "ann"},
        "equal_calls": ["a", "b"],
        "step_writes": [["charged"], 5],
        "step_context": ["ann"],
        "own_cancellation": "cancelled",
        "failing_sibling": "booked",
    },
    "wait": {
        "denial": False,
        "repeated_wait": [True, True],
        "wait_after_pop": False,
        "cleanup_during_wait": [1, False],
        "swallowed_wait": False,
    },
    "workflow": {
        "own_exception": "abc",
        "http_response": [422, {"password": "short"}, "3"],
        "failed_command": [3, "busy\n"],
        "invalid_input": ["int_parsing", "***"],
        "harmless_mistakes": [4, True, True],
        "expired_timeout": "timed out",
    },
}
# The other outcomes of earlier releases, each with the reason why today's is no break.
DIFFERENCES: dict[str, dict[str, tuple[Any, str]]] = {
    "preview": {
        "rich_values": (
            [
                {"__ffi_unserializable__": True, "__type__": "programs.Line"},
                "2030-01-02",
                {"__ffi_unserializable__": True, "__type__": "builtins.set"},
                b"\xff",
            ],
            "it replaced the data with markers",
        ),
        "typed_arguments": (["dict", "str", "list"], "it passed other types than the tool had declared"),
    },
    "0.4.0": {
        "none_for_text": ("raises Invalid", "programs for 0.5.0 rely on keeping such a reply"),
        "step_writes": ([["charged"], None], "it lost the write"),
        "failing_sibling": ("cancelled", "0.5.0 promises that the step finishes"),
    },
    "0.5.0": {
        "converted_results": (["Verdict", "dict", "float", "dict"], "it skipped a conversion of 0.4.0"),
        "text_for_bool": ("str", 'it passed on "no", which is true'),
        "violated_constraint": ("dict", "it skipped a check of 0.4.0"),
        "sdk_subclass": ({"api_key": "secret", "userName": "ann"}, "it leaked an excluded field"),
        "step_writes": ([["charged"] * 4, 10], "it repeated a finished step"),
        "step_context": (["none"], "it lost the state of the caller's task"),
        "own_cancellation": ("booked", "it ignored the cancellation"),
        "denial": ("false", "it turned a denial into a true value"),
        "wait_after_pop": (True, "one approval answered every later wait"),
        "cleanup_during_wait": ([1, True], "a healthy wait ran the error handler"),
        "swallowed_wait": (True, "it paid before the wait was over"),
    },
    "0.6.0": {
        "invalid_input": (["int_parsing", "pin"], "it wrote the input, which may be secret, to the log")
    },
}


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with contextlib.ExitStack() as stack:
        yield Nodes(1, stack, {})


@pytest.fixture(scope="module")
def deploy(nodes: Nodes, tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], str]:
    """Switches the only pool to a release. Returns the path of its package."""

    @functools.cache
    def prepare(release: str) -> tuple[Path, Path]:
        commit, features = RELEASES[release]
        folder = tmp_path_factory.mktemp("release")
        # Releases differ in whether they offer imported tools.
        programs = [Path(__file__).with_name(f"{it}_programs.py").read_text() for it in features]
        (folder / "programs.py").write_text("\n".join(programs))
        if commit:
            extract(commit, folder)
        return folder, (folder if commit else ROOT) / "python/src"

    def switch(release: str) -> str:
        folder, source = prepare(release)
        package = str(source / "snakepit/__init__.py")
        nodes.put_pool("main", ModuleType("programs"), 1, env={"PYTHONPATH": f"{source}:{folder}"})
        wait_until(
            lambda: len(list(nodes.client.workers())) == 1 and nodes.client.call("package").value == package
        )
        return package

    return switch


def extract(commit: str, folder: Path) -> None:
    archive = subprocess.run(
        ["git", "archive", commit, "proto", "python"], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"this clone lacks the commit {commit}; run git fetch --unshallow")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    subprocess.run([sys.executable, folder / "python/generate_protos.py"], check=True, capture_output=True)


def outcome(nodes: Nodes, release: str, program: str) -> Any:
    session = nodes.client.create_session(f"{release}/{program}")
    session.with_options(principal="customer")["approved"] = "please"
    session.with_options(principal="staff-eve")["approved"] = False
    try:
        return nodes.client.call(program, session, **ARGUMENTS.get(program, {})).value
    except errors.ToolError as error:
        return f"raises {error.type}"


@pytest.mark.parametrize("release", RELEASES)
def test_every_difference_has_a_reason(nodes: Nodes, deploy: Callable[[str], str], release: str) -> None:
    deploy(release)
    expected = {name: it for feature in RELEASES[release][1] for name, it in OUTCOMES[feature].items()}
    for program, (earlier, reason) in DIFFERENCES.get(release, {}).items():
        assert earlier != expected[program], f"no longer a difference: {reason}"
        expected[program] = earlier
    assert {program: outcome(nodes, release, program) for program in expected} == expected


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"])
def test_stored_steps_are_replayed_after_an_upgrade(
    nodes: Nodes, deploy: Callable[[str], str], release: str
) -> None:
    earlier = deploy(release)
    session = nodes.client.create_session(f"{release}/upgrade")
    job = session.submit("across_upgrade")
    assert state_at_end(job) == "failed"
    deploy(TODAY)
    session["upgraded"] = True
    job.retry()
    assert job.result(timeout_s=WAIT_S) == [earlier] * 5


@pytest.mark.parametrize(("first", "second"), [("0.6.0", TODAY), (TODAY, "0.6.0")])
def test_workers_of_two_releases_share_a_journal(
    nodes: Nodes, deploy: Callable[[str], str], first: str, second: str
) -> None:
    package = deploy(first)
    session = nodes.client.create_session(f"{first}/journal")
    job = session.submit("across_releases")
    wait_for_state(job, "waiting")
    deploy(second)
    session["switched"] = True
    assert job.result(timeout_s=WAIT_S) == package
