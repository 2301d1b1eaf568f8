"""A Postgres server of a test's own, which listens only on a Unix socket."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.waiting import WAIT_S, wait_until


class Postgres:
    def __init__(self) -> None:
        initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
        if initdb is None:
            pytest.skip("Postgres is not installed; on Debian: sudo apt-get install postgresql")
        self._programs = Path(initdb).resolve().parent
        # Postgres refuses to run as root, and other users can't enter pytest's folders.
        self._user = "nobody" if os.geteuid() == 0 else None
        self.folder = tempfile.mkdtemp(prefix="sp-postgres-", dir="/tmp")
        if self._user:
            shutil.chown(self.folder, self._user)
        command = [str(initdb), "--no-sync", "--no-locale", "-EUTF8", "-Atrust", "-Upostgres", "data"]
        subprocess.run(command, cwd=self.folder, user=self._user, check=True)
        self._start()

    def connections(self) -> int:
        """The number of other clients."""
        return int(
            self.query("select count(*) - 1 from pg_stat_activity where backend_type = 'client backend'")
        )

    def restart(self) -> None:
        self._stop()
        self._start()

    def close(self) -> None:
        self._stop()
        shutil.rmtree(self.folder)

    def query(self, sql: str) -> str:
        command = [str(self._programs / "psql"), "-XAt", "-h", self.folder, "-Upostgres", "-c", sql]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    @contextlib.contextmanager
    def transaction(self, sql: str) -> Iterator[None]:
        """Run a query that returns a row, and hold its locks."""
        command = [str(self._programs / "psql"), "-qXAt", "-h", self.folder, "-Upostgres"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
            assert client.stdout is not None
            print(f"BEGIN; {sql};", file=client.stdin, flush=True)
            assert client.stdout.readline()
            yield

    def _start(self) -> None:
        command = [str(self._programs / "postgres"), "-Ddata", "-F", "-k", self.folder, "--listen_addresses="]
        self._server = subprocess.Popen(command, cwd=self.folder, user=self._user)
        wait_until(lambda: self.query("select 1"))

    def _stop(self) -> None:
        self._server.send_signal(signal.SIGINT)
        self._server.wait(WAIT_S)
