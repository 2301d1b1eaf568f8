"""Runs a node that is restored from a recorded backup."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from snakepit._local import _ports
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import SLOW_ELECTIONS
from tests.support.waiting import WAIT_S

SETTINGS = """
node = {{ id = 1, cluster_id = "copy", data_dir = "{folder}/data", same_user_only = true }}
listen = {{ client = "127.0.0.1:{0}", peer = "127.0.0.1:{1}", http = "127.0.0.1:{2}" }}
archive = {{ url = "{folder}/archive" }}
"""


@contextlib.contextmanager
def restored(backup: Path, folder: Path, environment: dict[str, str]) -> Iterator[str]:
    """Yields the endpoint of a node that runs in `folder`. Its keys, if any, are in `BACKUP-keys`."""
    (folder / "archive").mkdir()
    keys = Path(f"{backup}-keys")
    with contextlib.ExitStack() as stack:
        # Unlike the recorded node, a restored one can use any ports.
        port = _ports.reserve_base(1, stack)
        settings = folder / "node.toml"
        settings.write_text(SETTINGS.format(port, port + 100, port + 200, folder=folder))
        options = ["--keys", str(keys)] if keys.exists() else []
        snakepit("restore", str(backup), "--copy", *options, "--config", str(settings))
        command = [os.environ["SNAKEPIT_BIN"], "node", "--config", settings]
        node = subprocess.Popen(command, cwd=folder, env=os.environ | SLOW_ELECTIONS | environment)
        stack.enter_context(node)
        stack.callback(node.terminate)
        endpoint = f"127.0.0.1:{port}"
        snakepit("session", "ls", "--timeout", f"{WAIT_S:.0f}s", "--endpoints", endpoint)
        yield endpoint
