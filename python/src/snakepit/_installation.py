"""Finds the program `snakepit`, and says how to get it if only the client is installed."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
import sys
import sysconfig
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit, urlunsplit

_DISTRIBUTION: Final = "snakepit-cluster"


def find_program(given: str = "") -> str | None:
    """The program: `given`, SNAKEPIT_BIN, the one of this Python environment, or the one on the path."""
    if name := given or os.environ.get("SNAKEPIT_BIN", ""):
        return shutil.which(name)
    # The path does not have these folders unless the environment is activated.
    folders = [sysconfig.get_path("scripts"), os.path.dirname(sys.executable or "")]
    return shutil.which("snakepit", path=os.pathsep.join(filter(None, folders))) or shutil.which("snakepit")


def how_to_start_a_cluster() -> str:
    """A hint for somebody whose machine runs no cluster."""
    program = find_program()
    if program is None:
        return (
            "set SNAKEPIT_ENDPOINTS to a remote cluster, or start a local one with "
            f"`snakepit cluster up`. The snakepit binary was not found: {how_to_get_the_program()}"
        )
    command = "snakepit" if program == shutil.which("snakepit") else shlex.quote(program)
    return f"start one with `{command} cluster up`"


def how_to_get_the_program() -> str:
    """A hint for somebody who has only the client. No index has the packages, so it names their source."""
    source = _repository()
    # Both installations have the same name and version, so pip would keep the client.
    commands = f"`pip uninstall {_DISTRIBUTION}` and then `pip install {shlex.quote(source or 'git+URL')}`"
    url = "" if source else " with the URL of Snakepit's repository"
    return (
        f"run {commands}{url}, which needs Rust and compiles the binary; "
        "or install the wheels of a release; or set SNAKEPIT_BIN to the path of the binary"
    )


def _repository() -> str:
    """The root of the repository from which this package was installed, for pip; empty if it is unknown."""
    # Loads many modules.
    from importlib import metadata

    # A damaged record must not hide the error that the hint belongs to.
    with contextlib.suppress(metadata.PackageNotFoundError, OSError, ValueError, LookupError, TypeError):
        # Installers write this file; see PEP 610.
        origin = json.loads(metadata.distribution(_DISTRIBUTION).read_text("direct_url.json") or "{}")
        url = str(origin["url"])
        if "vcs_info" in origin:
            # With the commit, the program belongs to the client that the user has.
            return f"{origin['vcs_info']['vcs']}+{_without_secrets(url)}@{origin['vcs_info']['commit_id']}"
        if "dir_info" in origin:
            folder = Path(unquote(urlsplit(url).path))
            return next((str(root) for root in (folder, folder.parent) if (root / "Cargo.toml").exists()), "")
    return ""


def _without_secrets(url: str) -> str:
    parts = urlsplit(url)
    host = parts.netloc.rpartition("@")[2]
    # SSH needs the name of the user. With other schemes, this name can be a token.
    if parts.scheme == "ssh" and parts.username:
        host = f"{parts.username}@{host}"
    return urlunsplit((parts.scheme, host, parts.path, "", ""))
