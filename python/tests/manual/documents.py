"""Runs the code blocks of a page unchanged, in order, in one folder."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from tests.manual import examples, page_interpreter
from tests.support.waiting import eventually

# They have tests of their own, because they begin without an installation.
FIRST_PAGES = README, INSTALL, TUTORIAL = ("README.md", "docs/start/install.md", "docs/start/tutorial.md")
# It has a test of its own, because it needs the network.
MODELS = "docs/guides/models.md"
_SHELLS = ("sh", "bash")
_FILE = re.compile(r"# ((?:tests/)?[\w.-]+\.\w+)\n")
_DEV_DOWN = "snakepit cluster down --dir .snakepit"
_DEV = re.compile(r"^snakepit dev\b", re.MULTILINE)
_END = page_interpreter.END
_PAGE_S = 280.0


def runnable_blocks(page: str) -> list[examples.Block]:
    """The blocks of a page that `Page` runs, or writes to a file for later blocks."""
    return [block for block in examples.read(page) if _is_runnable(block)]


def runnable() -> list[str]:
    """The pages of the manual that have such blocks, except for `FIRST_PAGES` and `MODELS`."""
    manual = [page for page in examples.pages() if page.startswith(("docs/", "proto/", "python/README.md"))]
    return [page for page in manual if page not in (*FIRST_PAGES, MODELS) and runnable_blocks(page)]


def creates_project(page: str) -> bool:
    """Whether a page creates a project, and so starts whatever cluster it needs."""
    return any("snakepit init " in block.text for block in runnable_blocks(page))


def _is_runnable(block: examples.Block) -> bool:
    return block.language in (*_SHELLS, "python", "diff")


def _patched(text: str, diff: str) -> str:
    """Apply a `diff` block, which has a file name and then one hunk without a header."""
    lines = diff.splitlines(keepends=True)[1:]
    old = "".join(line[1:] for line in lines if not line.startswith("+"))
    new = "".join(line[1:] for line in lines if not line.startswith("-"))
    assert text.count(old) == 1, f"this diff must fit in exactly one place:\n{diff}"
    return text.replace(old, new)


class Page:
    """One page. All `sh` blocks share a shell, all `python` blocks an interpreter.

    A block whose first line is a comment with a file name is written to this file, or patches it if it is a
    `diff`. A block with `snakepit dev` keeps running, as in a second terminal. `enter` is the beginning of
    the commands that start the shell and the interpreter.
    """

    def __init__(
        self,
        path: Path,
        folder: Path,
        environment: Mapping[str, str],
        python: Path,
        enter: Sequence[str] = (),
    ) -> None:
        self._path = path
        self._folder = folder
        self._environment = dict(environment)
        self._python = python
        self._enter = enter
        # The output of `snakepit dev`, once it runs.
        self._dev_output: Path | None = None
        self._shell = self._start(folder, "bash", "-e", "-o", "pipefail")
        # Started by the first block that needs it, because an earlier block may install it.
        self._interpreter: subprocess.Popen[str] | None = None

    def run(self) -> str:
        """Run all blocks. Returns their output. Raises AssertionError for the first one that fails."""
        # A block that never ends must not block the tests.
        watchdog = threading.Timer(_PAGE_S, self._kill)
        watchdog.start()
        try:
            return self._run_blocks()
        finally:
            watchdog.cancel()

    def close(self) -> None:
        """End the shell and the interpreter, with all processes that they started."""
        self._kill()
        for process in (self._shell, self._interpreter):
            if process is not None:
                process.communicate()

    @property
    def _shell_folder(self) -> Path:
        return Path(f"/proc/{self._shell.pid}/cwd")

    def _kill(self) -> None:
        for process in (self._shell, self._interpreter):
            if process is not None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def _run_blocks(self) -> str:
        output = []
        for example in filter(_is_runnable, examples.parse(self._path.name, self._path.read_text())):
            block, line = example.text, example.line
            file = _FILE.match(block)
            if file is not None:
                path = self._shell_folder / file[1]
                text = _patched(path.read_text(), block) if example.language == "diff" else block
                with self._until_served():
                    path.write_text(text)
            elif example.language in _SHELLS and _DEV.search(block):
                self._dev_output = self._folder / "second-terminal"
                self._dev_output.touch()
                with self._until_served():
                    command = f"({block}) > '{self._dev_output}' 2>&1 &"
                    self._send(self._shell, f"{command}\necho {_END}\n", line)
            elif example.language in _SHELLS:
                output.append(self._send(self._shell, f"{block}\necho {_END}\n", line))
                if _DEV_DOWN in block:
                    self._dev_output = None
            else:
                output.append(self._send(self._interpret(), f"{block}\n{_END}\n", line))
        return "".join(output)

    @contextlib.contextmanager
    def _until_served(self) -> Iterator[None]:
        """If `snakepit dev` runs, wait afterwards until it has loaded the project once more."""
        output = self._dev_output
        if output is None:
            yield
            return
        before = output.read_text().count("\nserving ")
        yield

        def check() -> None:
            text = output.read_text()
            assert text.count("\nserving ") > before, text

        eventually(check)

    def _interpret(self) -> subprocess.Popen[str]:
        if self._interpreter is None:
            self._interpreter = self._start(
                self._shell_folder, str(self._python), "-u", page_interpreter.__file__
            )
        return self._interpreter

    def _start(self, folder: Path, *command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*self._enter, *command],
            cwd=folder,
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def _send(self, process: subprocess.Popen[str], text: str, line: int) -> str:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(text)
        process.stdin.flush()
        printed: list[str] = []
        for line_of_output in process.stdout:
            # The output of a block may lack its final newline.
            if line_of_output.endswith(f"{_END}\n"):
                return "".join(printed) + line_of_output.removesuffix(f"{_END}\n")
            printed.append(line_of_output)
        raise AssertionError(f"{self._path.name}:{line}: the block fails:\n{''.join(printed)}")
