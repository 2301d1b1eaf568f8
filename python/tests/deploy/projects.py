"""Versions of a project, and a deployer whose folder the nodes cannot use."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.support.waiting import WAIT_S

TOOLS = """
import os, pathlib, time
from snakepit import Adapter, Session, Transaction, tool
{imports}

VERSION = {version!r}

class Tools(Adapter):
    def __init__(self):
        # A test holds the start on a node by creating this file.
        while pathlib.Path(os.environ["HOLDS"], os.environ["SNAKEPIT_NODE_ID"]).exists():
            time.sleep(0.02)
        {constructor}

    @tool
    def plain(self, session: Session, name: str, seconds: float = 0) -> str:
        time.sleep(seconds)
        session[name] = VERSION
        return VERSION

    @tool
    def atomic(self, session: Transaction, name: str) -> str:
        session[name] = VERSION
        return VERSION

    @tool
    def about(self) -> dict:
        return {{"version": VERSION, "file": __file__, "key": os.environ.get("API_KEY")}}
"""


def version(
    name: str, *, imports: str = "", constructor: str = "", needs: Iterable[str] = (), settings: str = ""
) -> dict[str, str | bytes]:
    manifest = f'[project]\nname = "app"\nversion = "1"\ndependencies = {json.dumps(list(needs))}\n'
    return {
        "pyproject.toml": f'{manifest}[tool.snakepit]\nadapter = "app.Tools"\nsize = 1\n{settings}\n',
        "app.py": TOOLS.format(version=name, imports=imports, constructor=constructor),
    }


def write_wheel(folder: Path, name: str) -> None:
    folder.mkdir(exist_ok=True)
    with zipfile.ZipFile(folder / f"{name}-1.0-py3-none-any.whl", "w") as wheel:
        for path, text in {
            f"{name}.py": "",
            f"{name}-1.0.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
            f"{name}-1.0.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            f"{name}-1.0.dist-info/RECORD": "",
        }.items():
            wheel.writestr(zipfile.ZipInfo(path), text)


class Deployer:
    """Its index has the packages `shared` and `private`. That of the nodes lacks the second."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.endpoints: list[str] = []
        for index, name in [("mine", "shared"), ("mine", "private"), ("theirs", "shared")]:
            write_wheel(folder / index, name)
        (folder / "holds").mkdir()
        self.node_environment = self._index("theirs") | {
            "HOLDS": str(folder / "holds"),
            "SNAKEPIT_PYTHON": sys.executable,
        }

    def _index(self, name: str) -> dict[str, str]:
        return {
            "UV_OFFLINE": "1",
            "UV_FIND_LINKS": str(self.folder / name),
            "UV_CACHE_DIR": str(self.folder / "uv"),
        }

    def hold(self, node: int) -> Path:
        """New workers on this node don't become ready until the file is deleted."""
        file = self.folder / "holds" / str(node)
        file.touch()
        return file

    def start(self, *words: str) -> subprocess.Popen[str]:
        # `cluster up` starts nodes, so it needs their variables too.
        environment = os.environ | self.node_environment | self._index("mine")
        environment |= {"SNAKEPIT_ENDPOINTS": ",".join(self.endpoints)}
        command = [os.environ["SNAKEPIT_BIN"], *words, "-o", "json", "--timeout", f"{WAIT_S:.0f}s"]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, cwd=self.folder, env=environment, stdout=pipe, stderr=pipe, text=True
        )

    def ask(self, *words: str) -> Any:
        return succeeds(self.start(*words))

    def write(self, files: dict[str, str | bytes]) -> Path:
        project = Path(tempfile.mkdtemp(dir=self.folder))
        for name, content in files.items():
            (project / name).parent.mkdir(parents=True, exist_ok=True)
            (project / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return project

    def begin(self, files: dict[str, str | bytes], *options: str) -> subprocess.Popen[str]:
        """Run `deploy` until the project is packed, and delete the project."""
        project = self.write(files)
        process = self.start("deploy", str(project), *options)
        read_until(process, "deploying release")
        shutil.rmtree(project)
        return process

    def deploy(self, files: dict[str, str | bytes], *options: str) -> str:
        return str(succeeds(self.begin(files, *options))["release"])

    def states(self) -> list[tuple[str, str]]:
        return [(each["release"], each["state"]) for each in self.ask("release", "ls")]


def read_until(process: subprocess.Popen[str], text: str) -> None:
    assert process.stderr is not None
    printed = b""
    # Without a buffer, `communicate` gets all the rest.
    while text.encode() not in printed:
        byte = os.read(process.stderr.fileno(), 1)
        assert byte, printed.decode()
        printed += byte


def succeeds(process: subprocess.Popen[str]) -> Any:
    out, errors = process.communicate(timeout=2 * WAIT_S)
    assert process.returncode == 0, errors
    return json.loads(out)


def fails(process: subprocess.Popen[str]) -> str:
    _, errors = process.communicate(timeout=2 * WAIT_S)
    assert process.returncode == 1, errors
    return errors
