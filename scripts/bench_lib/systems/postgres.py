"""A service in two ASGI processes on a Postgres server, which has two standbys."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.host.processes import Child
from bench_lib.systems.asgi import PROCESSES, Served, post, require_free

SCHEMA = """
create table sessions (id text primary key, count bigint not null default 0, last text)
    with (fillfactor = 50);
create table audit (
    id bigint generated always as identity primary key, at timestamptz not null default now(),
    session text not null, count bigint not null, last text not null
);
create table messages (
    chat text, number int, role text not null, content text not null, primary key (chat, number)
);
"""
# Clients use the Unix socket. fsync and synchronous_commit are on by default.
SETTINGS = ("listen_addresses=", "shared_buffers=512MB", "fsync=on", "synchronous_commit=on")
# Replication must survive while all servers are suspended.
NO_TIMEOUTS = ("wal_sender_timeout=0", "wal_receiver_timeout=0")
# A commit waits until one of them has flushed it.
STANDBYS = 2
# Autovacuum takes up to a minute to notice a filled table. Until then, queries are planned for a tiny one.
ANALYZE = """
do $$ declare name regclass; begin
    for name in select oid from pg_class
        where relkind = 'r' and pg_relation_size(oid) / 8192 > greatest(10, 2 * relpages)
    loop execute format('analyze %s', name); end loop;
end $$
"""
# Unlike /tmp, this folder is on a disk on all systems.
TEMPORARY = "/var/tmp"  # noqa: S108


def programs() -> Path:
    """Return the folder of the programs of Postgres. Debian does not put them on the path."""
    folders = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    initdb = folders[-1] if folders else shutil.which("initdb")
    if initdb is None:
        raise SystemExit("error: Postgres is not installed\nhint: sudo apt-get install postgresql")
    return Path(initdb).resolve().parent


class Postgres(Served):
    """Each process of the service has its own port, so that both get the same number of calls."""

    name = "postgres"
    home: Path | None = None
    # The module in `bench_lib.programs`, and its settings.
    application = "postgres_chats"
    env: Mapping[str, str] = {}

    def start(self, folder: Path) -> None:
        """Create a database, and start the server, the service and the driver."""
        ports = [self.base_port + number for number in range(PROCESSES)]
        require_free(ports)
        # Only its owner can enter this folder, so only the owner can use the socket.
        self.home = home = Path(tempfile.mkdtemp(prefix="sp-postgres-", dir=TEMPORARY))
        # Postgres does not run as root, and another user cannot reach the folders of root.
        user = "nobody" if os.geteuid() == 0 else None
        data = (home if user else folder) / "data"
        if user:
            shutil.chown(home, user)
        initdb = [programs() / "initdb", "--no-sync", "--no-locale", "-E", "UTF8", "-A", "trust"]
        processes.output_of([*initdb, "-U", "postgres", "-D", data], user=user)
        server = [programs() / "postgres", "-k", home, *(f"--{text}" for text in SETTINGS + NO_TIMEOUTS)]
        self.servers.append(Child([*server, "-D", data], folder / "postgres.log", user=user))
        psql = self._psql()
        self.wait_until(lambda: subprocess.run([*psql, ""], capture_output=True, check=False).returncode == 0)
        # The checkpoint writes the new files now, instead of during a measurement.
        processes.output_of([*psql, SCHEMA, "-c", "checkpoint"])
        for number in range(1, STANDBYS + 1):
            copy = data.with_name(f"standby-{number}")
            backup = [programs() / "pg_basebackup", "-h", home, "-U", "postgres", "-R", "-c", "fast"]
            # Without a slot, the checkpoint of the next backup could remove WAL that this standby needs.
            slot = ["--create-slot", "--slot", f"standby_{number}"]
            processes.output_of([*backup, *slot, "-D", copy], user=user)
            # The port only names its Unix socket.
            self.servers.append(
                Child([*server, "-D", copy, "-p", number], folder / f"{copy.name}.log", user=user)
            )
        quorum = "alter system set synchronous_standby_names = 'ANY 1 (*)'"
        processes.output_of([*psql, quorum, "-c", "select pg_reload_conf()"])
        count = [*psql, "select count(*) from pg_stat_replication where sync_state = 'quorum'", "-At"]
        self.wait_until(lambda: int(processes.output_of(count)) == STANDBYS)
        for port in ports:
            self.serve(
                self.application, port, ["--http", "1"], folder, {"BENCH_POSTGRES": str(home), **self.env}
            )
            # One at a time, because a framework creates its tables when it starts.
            self.wait_until(partial(post, port, "/Steps/ready/turns", ""))
        self.drive(ports, folder)

    def prepare(self, cell: Cell) -> None:
        """Also update the statistics of the tables that have doubled, as one does after loading data."""
        super().prepare(cell)
        processes.output_of([*self._psql(), ANALYZE])

    def _psql(self) -> list[str]:
        return [str(programs() / "psql"), "-X", "-h", str(self.home), "-U", "postgres", "-c"]

    def stop(self) -> None:
        """Stop all processes, and delete the temporary folder."""
        super().stop()
        if self.home:
            shutil.rmtree(self.home, ignore_errors=True)
