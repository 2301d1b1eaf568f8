"""Runs `snakepit init` and `snakepit dev` as a user does, and checks the defaults of projects."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import venv
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit._local import _ports
from tests.support.real_nodes import SLOW_ELECTIONS, needs_nodes
from tests.support.waiting import WAIT_S, eventually, still_running, wait_until

pytestmark = needs_nodes

MODEL = """
import threading
from typing import TypedDict
from snakepit import Adapter, tool

class Public(TypedDict):
    name: str

class Model(Adapter):
    def __init__(self):
        print("constructed")
        self.barrier = threading.Barrier(8)

    @tool
    def meet(self) -> Public:
        self.barrier.wait(60)
        return {"name": "ann", "password": "x"}
"""


def run(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [os.environ["SNAKEPIT_BIN"], *words]
    return subprocess.run(command, cwd=folder, check=False, capture_output=True, text=True, timeout=WAIT_S)


def edit(file: Path, old: str, new: str) -> None:
    """Save by renaming, as many editors do. Keeping the time makes cached bytecode look current."""
    text, before, copy = file.read_text(), file.stat(), file.with_suffix(".tmp")
    assert old in text
    copy.write_text(text.replace(old, new))
    os.utime(copy, ns=(before.st_atime_ns, before.st_mtime_ns))
    copy.replace(file)


class Dev:
    """A project, and the terminal in which `snakepit dev` runs."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder = folder
        self.port = port
        self.tools = folder / "chat_tools.py"
        self.manifest = folder / "pyproject.toml"
        self.terminal = folder / "terminal.txt"
        self.process: subprocess.Popen[bytes] | None = None
        self._position = 0

    def start(self, *options: str) -> None:
        command = [os.environ["SNAKEPIT_BIN"], "dev", "--base-port", str(self.port), *options]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        with self.terminal.open("ab") as out:
            self.process = subprocess.Popen(
                command, cwd=self.folder, stdout=out, stderr=out, env=variables | SLOW_ELECTIONS
            )

    def expect(self, *texts: str) -> None:
        """Wait until these texts have been printed, in order, after those that were expected before."""

        def find(text: str) -> int:
            printed = self.terminal.read_text()
            assert text in printed[self._position :], printed
            return printed.index(text, self._position) + len(text)

        for text in texts:
            self._position = eventually(lambda text=text: find(text))

    def stop(self, kind: signal.Signals = signal.SIGINT) -> int:
        assert self.process is not None
        self.process.send_signal(kind)
        return self.process.wait(WAIT_S)

    def ask(self, *words: str, node: int = 1) -> Any:
        done = run(self.folder, *words, "-o", "json", "--endpoints", f"127.0.0.1:{self.port + node - 1}")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def connect(self) -> snakepit.Client:
        return snakepit.connect([f"127.0.0.1:{self.port}"])


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[Dev]:
    assert run(tmp_path, "init", "chat").returncode == 0
    with contextlib.ExitStack() as reservations:
        dev = Dev(tmp_path / "chat", _ports.reserve_base(3, reservations))
        yield dev
        if dev.process is not None:
            dev.stop(signal.SIGKILL)
        run(dev.folder, "cluster", "down", "--dir", ".snakepit")


def test_init_prints_a_test_command_that_passes(tmp_path: Path) -> None:
    folder = tmp_path / "Ann's 2nd app"
    folder.mkdir()
    (folder / ".gitignore").write_text("mine")
    done = run(tmp_path, "init", folder.name)
    *commands, last = (line for line in done.stderr.splitlines() if line.startswith("  "))
    assert last == "  snakepit dev"
    assert len(commands) == 2, "nothing needs to be installed"
    script = ["/bin/sh", "-ec", "\n".join(commands)]
    tests = subprocess.run(script, cwd=tmp_path, check=False, capture_output=True, text=True)
    assert "3 passed" in tests.stdout, tests.stdout + tests.stderr
    assert (folder / ".gitignore").read_text() == "mine"

    (folder / "pyproject.toml").unlink()
    (folder / "ann_s_2nd_app_tools.py").write_text("mine")
    again = run(folder, "init", ".")
    assert again.returncode == 1
    assert "ann_s_2nd_app_tools.py already exists" in again.stderr
    assert (folder / "ann_s_2nd_app_tools.py").read_text() == "mine"
    assert not (folder / "pyproject.toml").exists()


def test_uv_run_pytest_passes_after_init(tmp_path: Path) -> None:
    run(tmp_path, "init", "chat")
    steps = '. "$0"; use_pip_settings; cd "$1"; "$2" sync; "$2" run pytest'
    library, uv = Path(__file__).parents[3] / "scripts/lib.sh", Path(sys.executable).with_name("uv")
    script = ["bash", "-c", steps, str(library), str(tmp_path / "chat"), str(uv)]
    tests = subprocess.run(script, check=False, capture_output=True, text=True)
    assert "3 passed" in tests.stdout, tests.stdout + tests.stderr


def test_dev_takes_secrets_from_the_env_file_of_the_project(dev: Dev) -> None:
    edit(dev.manifest, "# env_file", "env_file")
    edit(dev.tools, "hello {", "{__import__('os').environ['KEY']} {")
    (dev.folder / ".env").write_text("KEY=s3cret-1")
    dev.start()
    dev.expect("serving chat")
    with dev.connect() as client:
        edit(dev.folder / ".env", "=s3cret-1", "='s3cret-2")
        dev.expect("reloading: .env changed", ".env: line 1 has no closing quote", "keeps serving")
        assert client.call("greet", name="ada").value == {"text": "s3cret-1 ada"}
        edit(dev.folder / ".env", "-2", "-2'")
        dev.expect("reloading: .env changed", "serving chat")
        assert client.call("greet", name="ada").value == {"text": "s3cret-2 ada"}
    assert "s3cret" not in f"{dev.ask('pool', 'show', 'chat')} {dev.terminal.read_text()}"


def test_dev_names_the_jobs_that_a_save_breaks(dev: Dev) -> None:
    dev.tools.write_text("""
import os
from snakepit import Session, sleep, workflow

assert os.environ["_SNAKEPIT_DEV"] == "1"

@workflow
def remind(session: Session):
    session["hash"] = str(hash("a"))
    session["status"] = "watiing"
    sleep(3600)
""")
    dev.start()
    dev.expect("serving chat")
    with dev.connect() as client:
        job = client.create_session("demo").submit("remind")
        wait_until(lambda: job.status().state == "waiting")
    edit(dev.tools, "watiing", "waiting")
    # The first entry replays only with the same hash seed.
    finding = ("serving chat", f"1 job of remind would block, such as {job.id}", "entry 2")
    dev.expect(*finding)
    dev.stop()
    dev.start()
    dev.expect(*finding)


def test_dev_reloads_code_and_keeps_sessions(dev: Dev) -> None:
    dev.start()
    dev.expect("serving chat")
    assert "already running for this project" in run(dev.folder, "dev").stderr
    with dev.connect() as client:
        session = client.create_session("demo")
        assert client.call("add_up", session, amount=2).value == 2
        edit(dev.tools, "hello", "howdy")
        dev.expect("reloading: chat_tools.py changed", "serving chat")
        assert client.call("greet", name="ada").value == {"text": "howdy ada"}

        edit(dev.tools, "    text = f", "    print('greeting', name, 1 / len(name))\n    text = f")
        dev.expect("serving chat")
        edit(dev.tools, "import time", "import time time")
        dev.expect(
            'chat_tools.py", line', "error: a worker failed: SyntaxError", "previous code keeps serving"
        )
        assert client.call("greet", name="bo").value == {"text": "howdy bo"}
        with pytest.raises(snakepit.errors.SnakepitError):
            client.call("greet", name="")
        dev.expect("greeting bo 0.5", "\nTraceback (most recent call last):\n", "ZeroDivisionError")

        edit(dev.tools, "import time time", "import time")
        dev.expect("serving chat")
        assert client.call("add_up", session, amount=3).value == 5

    [worker] = dev.ask("worker", "ls")
    assert dev.stop() == 0
    assert not still_running([worker["pid"]])
    assert "delete .snakepit" in run(dev.folder, "dev", "--nodes", "3").stderr
    dev.start()
    dev.expect("serving chat")
    with dev.connect() as client:
        assert client.session("demo")["total"] == 5
    dev.stop(signal.SIGKILL)
    assert "`snakepit cluster down --dir .snakepit`" in run(dev.folder, "dev").stderr


def test_dev_lists_schedules_without_firing_them(dev: Dev) -> None:
    edit(dev.manifest, "[tool.snakepit]", '[tool.snakepit]\nschedules.a = { tool = "gret", cron = "@daily" }')
    dev.start()
    dev.expect("warning: schedule a names the tool gret", "serving chat")
    edit(dev.manifest, "gret", "greet")
    dev.expect("schedule a (@daily) fires only when deployed", "serving chat")
    assert dev.ask("pool", "show", "chat")["schedules"][0]["state"] == "dev"


def test_dev_recovers_from_a_broken_start_and_follows_the_settings(dev: Dev) -> None:
    edit(dev.manifest, "[tool.snakepit]", "[tool.snakepit")
    edit(dev.tools, "import time", "import time, missing_package")
    dev.start()
    dev.expect("error: pyproject.toml: TOML parse error")
    edit(dev.manifest, "[tool.snakepit\n", "[tool.snakepit]\nslotz = 2\n")
    dev.expect("error: pyproject.toml", "unknown field `slotz`")
    edit(dev.manifest, "slotz = 2\n", "")
    dev.expect("Traceback", "error: a worker failed: ModuleNotFoundError", "hint: install the package")
    (dev.folder / "missing_package.py").touch()
    dev.expect("serving chat")

    (dev.folder / "src/models").mkdir(parents=True)
    (dev.folder / "src/models/big.py").write_text(MODEL)
    dev.expect("big.py changed", "serving chat")
    dev.manifest.write_text('[project]\nname = "renamed"\n[tool.snakepit]\nadapter = "models.big.Modle"\n')
    dev.expect("error: a worker failed")
    assert dev.ask("call", "greet", "name=ada", "--pool", "chat")
    edit(dev.manifest, "Modle", "Model")
    dev.expect("constructed", "serving renamed")
    with dev.connect() as client, ThreadPoolExecutor(8) as threads:
        results = threads.map(lambda _: client.call("meet").value, range(8))
        assert list(results) == [{"name": "ann"}] * 8
    [pool] = dev.ask("pool", "ls")
    assert {"slots": 100, "cancel_grace_ms": 30_000}.items() <= pool["definition"].items()

    dev.manifest.write_text(dev.manifest.read_text() + "slots = 1\n")
    dev.expect("serving renamed")
    assert dev.ask("pool", "ls")[0]["nodes"][0]["slots"] == 1


def test_dev_uses_the_environment_of_the_project(dev: Dev) -> None:
    shutil.rmtree(dev.folder / ".venv")
    dev.start()
    dev.expect("serving chat")
    venv.create(dev.folder / "new", symlinks=True)
    (dev.folder / "new").rename(dev.folder / ".venv")
    dev.expect(".venv/bin/python cannot run workers", "hint: uv pip install --python")
    # This stands for an installation, which changes no watched file.
    [packages] = dev.folder.glob(".venv/lib/*/site-packages")
    (packages / "installed.pth").write_text("\n".join(filter(None, sys.path)))
    dev.expect("serving chat")
    assert dev.terminal.read_text().count("reloading") == 1


def test_dev_reloads_while_a_node_is_down(dev: Dev) -> None:
    dev.start("--nodes", "3")
    dev.expect("serving chat")
    assert run(dev.folder, "cluster", "kill", "3", "--dir", ".snakepit").returncode == 0
    edit(dev.tools, "hello", "howdy")
    dev.expect("reloading", "serving chat")
    for node in (1, 2):
        assert "howdy ada" in str(dev.ask("call", "greet", "name=ada", node=node))
    assert run(dev.folder, "cluster", "down", "--dir", ".snakepit").returncode == 0
    dev.expect("all nodes are down")
    assert dev.process is not None
    assert dev.process.wait(WAIT_S) == 0


def test_dev_explains_why_it_cannot_start(dev: Dev, tmp_path: Path) -> None:
    assert "`snakepit init DIR`" in run(tmp_path, "dev").stderr
    assert not (tmp_path / ".snakepit").exists()
    with socket.create_server(("127.0.0.1", dev.port)):
        done = run(dev.folder, "dev", "--base-port", str(dev.port))
    assert done.returncode == 1
    assert "is in use\nhint: choose different ports with --base-port" in done.stderr


def test_several_slots_mean_threads(dev: Dev) -> None:
    options = ["--dir", ".snakepit", "--nodes", "1", "--workers", "1", "--base-port", str(dev.port)]
    done = run(dev.folder, "cluster", "up", *options, "--adapter", "chat_tools", "--slots", "4", "--detach")
    assert done.returncode == 0, done.stderr
    dev.ask("pool", "add", "other", "--adapter", "chat_tools", "--size", "0", "--set", "slots=2")
    # Nodes of release 0.3 need both settings in the stored definition.
    settings = [pool["definition"] for pool in dev.ask("pool", "ls")]
    assert [(each["slots"], each["concurrency"]) for each in settings] == [(4, "thread"), (2, "thread")]


def test_dev_warns_about_mistakes_in_workflows(dev: Dev) -> None:
    dev.tools.write_text("import snakepit, time\n@snakepit.workflow\ndef remind():\n    time.time()\n")
    dev.start()
    dev.expect("serving chat")
    with dev.connect() as client:
        client.submit("remind").result(timeout_s=WAIT_S)
    dev.expect("the workflow at chat_tools.py:4 reads the real clock")
