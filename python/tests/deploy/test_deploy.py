"""Deploys to real nodes, which get nothing but the bundle."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from snakepit import Client, LocalCluster, connect
from snakepit._local import _ports
from tests.deploy.projects import Deployer, fails, read_until, succeeds, version
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

V1 = version("v1")
V2 = version("v2", imports="import shared", needs=["shared"])


@pytest.fixture
def deployer(tmp_path: Path) -> Deployer:
    return Deployer(tmp_path)


@contextlib.contextmanager
def running(deployer: Deployer, nodes: int, name: str = "cluster") -> Iterator[LocalCluster]:
    with contextlib.ExitStack() as stack:
        cluster = local_cluster(
            nodes,
            quick_elections=nodes > 1,
            dir=deployer.folder / name,
            base_port=_ports.reserve_base(nodes + 1, stack),
            environment=deployer.node_environment,
        )
        deployer.endpoints = stack.enter_context(cluster).endpoints
        yield cluster


def codes(deployer: Deployer) -> dict[int, str]:
    """The code of the ready worker on each node."""
    workers = deployer.ask("worker", "ls", "--pool", "app")
    return {each["node"]: each["code"] for each in workers if each["state"] in ("ready", "busy")}


def wait_for(deployer: Deployer, release: str, nodes: int) -> None:
    wait_until(lambda: list(codes(deployer).values()) == [release] * nodes)


@contextlib.contextmanager
def load(client: Client) -> Iterator[None]:
    """Calls, and jobs that outlast a deploy. None may fail, and the jobs would if they were interrupted."""
    session, stop = client.create_session("load"), threading.Event()

    def call(tool: str) -> None:
        while not stop.wait(0.03):
            client.call(tool, session, name="x")

    def submit() -> None:
        while not stop.is_set():
            job = session.submit("plain", name="x", seconds=3)
            job.result(timeout_s=WAIT_S)
            assert job.status().attempt == 1

    with ThreadPoolExecutor() as threads:
        tasks = [threads.submit(call, tool) for tool in ("plain", "atomic")]
        tasks += [threads.submit(submit) for _ in range(3)]
        try:
            yield
        finally:
            stop.set()
        for task in tasks:
            task.result()


def check_blame(deployer: Deployer, releases: dict[str, str]) -> None:
    writes = deployer.ask("var", "blame", "x", "--session", "load")
    assert {each["value"] for each in writes} == set(releases)
    assert [each["code"] for each in writes] == [releases[each["value"]] for each in writes]


def test_a_local_cluster_divides_only_default_workers_of_new_pools(deployer: Deployer) -> None:
    files = version("v1")
    files["pyproject.toml"] = str(files["pyproject.toml"]).replace("size = 1\n", "")

    def is_divided(*options: str) -> bool:
        process = deployer.start("deploy", str(deployer.write(files)), "--dry-run", *options)
        _, errors = process.communicate(timeout=WAIT_S)
        assert process.returncode == 0, errors
        return "2 nodes share this machine" in errors

    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("one CPU can't be divided")
    with running(deployer, 2):
        assert is_divided()
        assert not is_divided("--set", "slots=100")
        for setting in ("slots=100", "size=1"):
            deployer.deploy(files, "--set", setting)
            assert not is_divided()


def test_one_node(deployer: Deployer, tmp_path: Path) -> None:
    secrets = tmp_path / "app.env"
    check = "assert os.environ['API_KEY'] != 'bad', 'rejected ' + os.environ['API_KEY']"
    files = version("v1", constructor=check, settings=f"env_file = '{secrets}'")
    with running(deployer, 1) as cluster, cluster.connect() as client:
        errors = fails(deployer.begin(files))
        assert str(secrets) in errors
        assert "nothing was deployed" in errors
        assert deployer.ask("pool", "ls") == []

        secrets.write_text("API_KEY=first-secret")
        first = deployer.deploy(files | {".env": "API_KEY=local-secret"})
        about = client.call("about").value
        assert about["key"] == "first-secret"
        assert Path(about["file"]).is_relative_to(cluster.dir)

        secrets.write_text("API_KEY=bad")
        assert "rejected bad" in fails(deployer.begin(files))
        assert client.call("about").value["key"] == "first-secret"
        secrets.write_text("API_KEY=second-secret")
        assert deployer.deploy(files) == first
        assert client.call("about").value["key"] == "second-secret"
        assert "no previous release" in fails(deployer.start("release", "rollback"))

        second = deployer.deploy(V2)
        assert deployer.ask("release", "rollback")["release"] == first
        assert client.call("about").value["version"] == "v1"
        assert deployer.states()[:2] == [(first, "current"), (second, "previous")]
        assert deployer.ask("release", "show", second[:6])["settings"]["slots"] == 100

        deployer.ask("pool", "rm", "app")
        deployer.ask("log", "archive", "--through", "0s")
        source = tmp_path / deployer.ask("release", "get", first)["dir"]
        assert {name: (source / name).read_text() for name in files} == files
        assert not (source / ".env").exists()
        assert "no release has the id" in fails(deployer.start("release", "get", "abcdef"))
        assert deployer.ask("release", "rollback", second)["release"] == second
        assert client.call("about").value["version"] == "v2"
        log = str([event.fields for event in client.log()])
        assert "-secret" not in log
        assert "rejected bad" not in log


def test_simultaneous_deploys_of_a_project_without_a_name(deployer: Deployer) -> None:
    project = deployer.write(
        {
            "pyproject.toml": '[tool.snakepit]\nadapter = "app"\nsize = 1',
            "setup.cfg": "[metadata]\nname = shop\n"
            "[options.entry_points]\nconsole_scripts =\n  shop-cli = cli:main",
            "src/cli.py": "def main():\n    print('hello')",
            "app.py": "import snakepit, subprocess\n@snakepit.tool\ndef script() -> str:\n"
            "    return subprocess.check_output('shop-cli', cwd='/', text=True)",
        }
    )
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deploys = [deployer.start("deploy", str(project)) for _ in range(3)]
        [release] = {succeeds(deploy)["release"] for deploy in deploys}
        assert client.call("script").value == "hello\n"
        copy = deployer.ask("release", "get", release)["dir"]
        assert deployer.ask("deploy", copy)["pool"] == project.name


def test_a_deploy_respects_what_else_is_there(deployer: Deployer, tmp_path: Path) -> None:
    with running(deployer, 1) as cluster, cluster.connect() as client:
        client.put_pool("app", {"adapter": "other", "size": 0})
        assert "was not deployed" in fails(deployer.begin(V1))
        client.remove_pool("app")
        first = deployer.deploy(V1)

        hold = deployer.hold(1)
        stuck = deployer.begin(V2)
        read_until(stuck, "starting workers")
        assert "another deploy of app is in progress" in fails(deployer.begin(version("v3")))
        assert "cancelled" in deployer.ask("release", "rollback")
        assert f"app runs release {first}" in fails(stuck)
        stuck = deployer.begin(V2)
        read_until(stuck, "starting workers")
        stuck.send_signal(signal.SIGINT)
        assert "the rollout was cancelled" in fails(stuck)
        stuck = deployer.begin(V1)
        read_until(stuck, "starting workers")
        interrupted = deployer.begin(V1)
        read_until(stuck, "following another deploy")
        again = deployer.begin(V1)
        read_until(interrupted, "following another deploy")
        assert deployer.states()[1] == (first, "cancelled"), "its workers may have old secrets"
        interrupted.send_signal(signal.SIGINT)
        assert "the other deploy of this release continues" in fails(interrupted)
        hold.unlink()
        assert succeeds(again)["release"] == succeeds(stuck)["release"] == first

        client.pause_jobs()
        client.create_session("s").submit("atomic", name="a")
        deployer.ask("pool", "set", "app", "journal=full")
        for setting in ("cwd=/opt", "adapter=other", "env.PYTHONPATH=/opt"):
            assert "its release decides" in fails(deployer.start("pool", "set", "app", setting))
        renamed = V1 | {"app.py": str(V1["app.py"]).replace("def atomic", "def renamed")}
        assert "stopped by --strict after 1 warning" in fails(deployer.begin(renamed, "--strict"))
        warnings = succeeds(deployer.begin(V1))["warnings"]
        assert warnings == ["the release's settings replace those that `pool set` has changed"]
        printed = fails(deployer.begin(renamed, "--strict", "--force"))
        assert "--strict: this release removes the tool atomic" in printed
        assert succeeds(deployer.begin(V1, "--strict"))["warnings"] == []
        assert {release for release, state in deployer.states() if state in ("current", "previous")} == {
            first
        }
        assert "removes the tool atomic" in succeeds(deployer.begin(renamed, "--force"))["warnings"][0]

        for setting, cause in [
            ("env.OPENAI_API_KEY = 'x'", "looks like a secret"),
            ("env_file = 'pyproject.toml'", "would contain pyproject.toml"),
            ("cwd = '/opt'", "outside the project"),
            ("slotz = 1", "unknown field `slotz`"),
            ("python = '/nowhere/python'", "cannot use /nowhere/python"),
            ("placement.gpu = 'yes'", "no available node has the labels"),
        ]:
            (tmp_path / "pyproject.toml").write_text(str(version("", settings=setting)["pyproject.toml"]))
            assert cause in fails(deployer.start("deploy"))


def test_a_dry_run_predicts_the_deploy(deployer: Deployer) -> None:
    files = version("v1", imports="import shop, wave") | {
        "src/shop/__init__.py": "",
        "src/wave.py": "raise SystemExit('this hides the standard library')",
        ".env": "API_KEY=local",
    }
    project = str(deployer.write(files))
    with running(deployer, 1):
        listed, notes = deployer.start("deploy", project, "--dry-run").communicate(timeout=WAIT_S)
        assert "src/wave.py" in [file["path"] for file in json.loads(listed)]
        assert ".env is not deployed" in fails(deployer.start("deploy", project, "--dry-run", "--strict"))
        assert deployer.states() == []
        result = deployer.ask("deploy", project)
        assert f"packed release {result['release']}" in notes
        assert f"warning: {result['warnings'][0]}" in notes
        deployer.ask("deploy", project, "--set", "size=2")
        assert len(deployer.ask("worker", "ls", "--pool", "app")) >= 2
        twin = V1 | {"pyproject.toml": str(V1["pyproject.toml"]).replace('"app"', '"twin"')}
        refusal = fails(deployer.begin(twin))
        assert "the pool app also has the tools about, atomic, plain" in refusal
        assert "--force also turns off the protection of open jobs" in refusal
        assert "stopped by --strict" in fails(deployer.begin(twin, "--force", "--strict"))
        assert "must now name a pool" in " ".join(succeeds(deployer.begin(twin, "--force"))["warnings"])
        assert "ambiguous" in fails(deployer.start("call", "about"))
        # An overlap that exists already stops no deploy.
        deployer.ask("deploy", project)

    # The node has stopped.
    assert "`sise`" in fails(deployer.start("deploy", project, "--dry-run", "--set", "sise=2"))
    Path(project, "video").write_bytes(os.urandom(17 << 20))
    assert "`exclude`" in fails(deployer.start("deploy", project, "--dry-run"))


def test_pools_without_workers(deployer: Deployer, tmp_path: Path) -> None:
    with running(deployer, 1):
        broken = version("v2", imports="import missing")
        manifest = str(broken["pyproject.toml"]).replace('"app"', '"idle"').replace("size = 1", "size = 0")
        _, warnings = deployer.begin(broken | {"pyproject.toml": manifest}).communicate(timeout=WAIT_S)
        assert "no worker has tested" in warnings

        first = deployer.deploy(V1)
        deployer.ask("pool", "resize", "app", "0")
        assert f"app keeps release {first}, but has no workers" in fails(deployer.begin(broken))
        deployer.ask("release", "rollback", first)
        wait_for(deployer, first, 1)

        assert "several pools" in deployer.start("release", "rollback").communicate(timeout=WAIT_S)[1]
        (tmp_path / "pyproject.toml").write_text(manifest)
        assert "idle has no previous release" in fails(deployer.start("release", "rollback"))


# It takes minutes on a busy machine, where the nodes install at the lowest priority.
@pytest.mark.timeout(900)
def test_under_load(deployer: Deployer, tmp_path: Path) -> None:
    with running(deployer, 3) as cluster, cluster.connect() as client:
        releases = {"v1": deployer.deploy(V1)}
        with load(client):
            result = succeeds(deployer.begin(V2))
            assert result["serving_nodes"] == [1, 2, 3]
            releases["v2"] = result["release"]
            for broken, cause in [
                (version("v3", needs=["private"]), "cannot install the dependencies"),
                (version("v4", imports="import missing"), "No module named 'missing'"),
                # It only fails on one node.
                (version("v5", constructor="1 / (int(os.environ['SNAKEPIT_NODE_ID']) - 2)"), "ZeroDivision"),
            ]:
                errors = fails(deployer.begin(broken))
                assert cause in errors
                assert f"app runs release {releases['v2']}" in errors
            assert deployer.ask("release", "rollback")["release"] == releases["v1"]
            for name, files in [("v2", V2), ("v1", V1), ("v2", V2)]:
                assert deployer.deploy(files) == releases[name]
                assert codes(deployer) == dict.fromkeys([1, 2, 3], releases[name])
            cluster._running.run("add")
            wait_for(deployer, releases["v2"], 4)
        check_blame(deployer, releases)

        fails(deployer.begin(version("v4", imports="import missing")))
        deployer.ask("backup", str(tmp_path / "backup"))
        deployer.ask("log", "verify")

    shutil.rmtree(tmp_path / "cluster")
    restored = ["--dir", str(tmp_path / "restored")]
    with contextlib.ExitStack() as stack:
        port = _ports.reserve_base(3, stack)
        stack.callback(lambda: deployer.start("cluster", "down", *restored).communicate())
        options = ["--from", str(tmp_path / "backup"), "--base-port", str(port), "--workers", "1", "--detach"]
        deployer.endpoints = []
        deployer.ask("cluster", "up", *restored, *options)
        deployer.endpoints = [f"127.0.0.1:{port + node}" for node in range(3)]
        wait_for(deployer, releases["v2"], 3)
        check_blame(deployer, releases)
        assert deployer.ask("release", "rollback")["release"] == releases["v1"]


@pytest.mark.parametrize("victim", ["cli", "leader"])
@pytest.mark.parametrize(
    "steps", [("uploading", "installing"), ("starting workers", ": ready")], ids=["early", "late"]
)
def test_kills_at_each_step(deployer: Deployer, victim: str, steps: tuple[str, ...]) -> None:
    with running(deployer, 3) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        releases = {"first": deployer.deploy(version("first"))}
        session = client.create_session("load")
        client.call("plain", session, name="x")
        for step in steps:
            files = version(step)
            if step == "uploading":
                files["data"] = os.urandom(4 << 20)
            leader = cluster.leader()
            # So the rollout cannot end before the kill.
            hold = deployer.hold(leader % 3 + 1)
            position = max(event.position for event in client.log(events=["RolloutEnded"]))
            with contextlib.closing(client.log(start=position + 1, follow=True)) as events:
                process = deployer.begin(files)
                if step == "uploading":
                    next(event for event in events if event.kind == "ReleasePartPut")
                else:
                    # An installation can end between two polls, so any first report must do.
                    read_until(process, "\nnode " if step == "installing" else step)
            if victim == "cli":
                process.kill()
            else:
                cluster.kill(leader)
            hold.unlink()
            if victim == "leader":
                assert succeeds(process)["pending_nodes"] == [leader]
            else:
                process.communicate()
                if step == "uploading":
                    deployer.deploy(files)
            wait_until(lambda: deployer.states()[0][1] == "current")
            releases[step] = deployer.states()[0][0]
            if victim == "leader":
                cluster.start(leader)
                # It must not run the release that it had.
                with connect([cluster.endpoints[leader - 1]]) as direct:
                    assert direct.call("about").value["version"] == step
            wait_for(deployer, releases[step], 3)
            client.call("plain", session, name="x")
        check_blame(deployer, releases)
        deployer.ask("log", "verify")


def test_restarts_keep_the_working_release(deployer: Deployer, tmp_path: Path) -> None:
    with running(deployer, 1) as cluster:
        deployer.deploy(V2)
        fails(deployer.begin(version("v4", imports="import missing")))
        cluster.stop()
        # A warm cache needs no index.
        (tmp_path / "theirs").rename(tmp_path / "away")
        with cluster.start().connect() as client:
            assert client.call("about").value["version"] == "v2"
        [cache] = cluster.dir.glob("**/releases/environments")
        cluster.stop()
        shutil.rmtree(cache.parent)
        (tmp_path / "away").rename(tmp_path / "theirs")
        with cluster.start().connect() as client:
            assert client.call("about").value["version"] == "v2"


def test_a_frozen_node_is_named_and_catches_up(deployer: Deployer) -> None:
    with running(deployer, 3) as cluster:
        deployer.deploy(V1)
        node = cluster.leader() % 3 + 1
        deployer.endpoints = [each for each in cluster.endpoints if each != cluster.endpoints[node - 1]]
        pid = cluster.pids[node - 1]
        os.kill(pid, signal.SIGSTOP)
        try:
            result = succeeds(deployer.begin(V2))
        finally:
            os.kill(pid, signal.SIGCONT)
        assert result["pending_nodes"] == [node]
        wait_for(deployer, result["release"], 3)
