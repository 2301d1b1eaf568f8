"""A private Podman, which needs no registry.

Its storage, networks, firewall rules and processes are in namespaces that end with the test, even if the
test is killed. Containers can't reach anything outside.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import ROOT, skip_unless_allowed

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "snakepit")
# Debian with Python and systemd. It stands in for the Containerfile's base image, and for a server.
[BASE] = re.findall(r"^FROM (\S+)", (ROOT / "packaging/Containerfile").read_text(), re.MULTILINE)
# A package that the base image offers, and that Snakepit doesn't need.
DEPENDENCY = "idna"
_DEBIAN = (
    "--variant=essential",
    "--include=python3-pip,python3-venv,python-is-python3,ca-certificates,libstdc++6,adduser,systemd",
    "--dpkgopt=force-unsafe-io",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
    "bookworm",
)
# pip and uv may install into the system, as in the real base image. They find packages only in this folder.
_WITH_PACKAGES = """
FROM debian
COPY packages /srv/packages
RUN rm /usr/lib/python3.11/EXTERNALLY-MANAGED
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/packages UV_OFFLINE=1 UV_FIND_LINKS=/srv/packages
"""
_SETTINGS = """
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
# crun rejects machines that mount both versions of cgroups.
runtime = "runc"
[containers]
log_driver = "k8s-file"
# Podman would raise the limits, which a sandbox may not allow.
default_ulimits = []
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
_STORAGE = """
[storage]
driver = "overlay"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
"""
_BEGIN = """
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mkdir -p /var/lib/containers
mount -t tmpfs tmpfs /var/lib/containers
ip link set lo up
podman system service --time=0 "$DOCKER_HOST" > service.log 2>&1 &
echo ready
read -r || true
# Only the cgroups of the containers would outlive the namespaces.
podman rm --all --force --time=0
"""
_COMMAND_S = 240.0


class Podman:
    """Runs commands on a machine that has the engine."""

    def __init__(self, folder: Path, first_pid: int, environment: dict[str, str]) -> None:
        self.folder = folder
        self._environment = environment
        at = f"/proc/{first_pid}/ns"
        self._enter = ["nsenter", f"--net={at}/net", f"--mount={at}/mnt", f"--pid={at}/pid_for_children"]

    def run(self, script: str, *arguments: str | Path) -> str:
        """Run a shell script in `folder`, and return its standard output."""
        shell = ["env", f"--chdir={self.folder}", "bash", "-euo", "pipefail", "-c", script, "-", *arguments]
        done = subprocess.run(
            [*self._enter, *shell],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_COMMAND_S,
            check=False,
        )
        assert done.returncode == 0, f"$ {script} {arguments}\n{done.stdout}{done.stderr}"
        return done.stdout


@contextlib.contextmanager
def start(folder: Path, wheels: list[Path]) -> Iterator[Podman]:
    """An engine that has the image `BASE`, which offers uv, `DEPENDENCY` and what the wheels need."""
    if os.geteuid() != 0:
        pytest.skip("containers need root")
    if any(int(minor) > 36 for wheel in wheels for minor in re.findall(r"manylinux_2_(\d+)", wheel.name)):
        pytest.skip("the image needs wheels that were built on Debian 12 or older")
    for program in ("podman", "runc", "mmdebstrap"):
        need(program)
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    skip_unless_allowed([*unshare, "ip", "link", "add", "name", "bridge", "type", "bridge"])
    (folder / "containers.conf").write_text(_SETTINGS)
    (folder / "storage.conf").write_text(_STORAGE)
    programs = [os.path.dirname(path) for path in (os.environ["SNAKEPIT_BIN"], sys.executable)]
    # Podman passes proxy variables on to containers.
    ignored = re.compile(r"(SNAKEPIT|DOCKER|COMPOSE|CONTAINER|XDG)_|PYTHON|\w+_proxy", re.IGNORECASE)
    environment = {name: value for name, value in os.environ.items() if not ignored.match(name)} | {
        "HOME": str(folder),
        "TMPDIR": "/run",
        "PATH": os.pathsep.join([*programs, os.environ["PATH"]]),
        "CONTAINERS_CONF": str(folder / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
        "DOCKER_HOST": "unix:///run/podman.sock",
    }
    _download(folder / "base/packages", wheels)
    (folder / "base/Containerfile").write_text(_WITH_PACKAGES)
    command = [*unshare, "bash", "-euc", _BEGIN]
    cgroups_before = _cgroups()
    pipe = subprocess.PIPE
    first = subprocess.Popen(command, cwd=folder, env=environment, stdin=pipe, stdout=pipe, text=True)
    try:
        assert first.stdout is not None
        assert first.stdout.readline() == "ready\n"
        podman = Podman(folder, first.pid, environment)
        podman.run('podman import "$1" debian; podman build --layers=false --tag "$2" base', _debian(), BASE)
        yield podman
    finally:
        first.communicate()
        for cgroup in sorted(_cgroups() - cgroups_before, reverse=True):
            # Another Podman may have begun to use it.
            with contextlib.suppress(OSError):
                cgroup.rmdir()


def need(program: str) -> None:
    """Skip the test if this program is missing."""
    if not shutil.which(program):
        pytest.skip(f"{program} is not on PATH; `scripts/test release` installs it with apt or micromamba")


def _cgroups() -> set[Path]:
    """The cgroups that Podman keeps after the last container, with version 1 or 2."""
    patterns = ("libpod_parent", "libpod_parent/conmon", "*/libpod_parent", "*/libpod_parent/conmon")
    return {path for pattern in patterns for path in Path("/sys/fs/cgroup").glob(pattern)}


def _download(folder: Path, wheels: list[Path]) -> None:
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "download", "--quiet"]
    options = ["--python-version=3.11", "--only-binary=:all:", f"--constraint={ROOT}/python/locks/dev.txt"]
    subprocess.run([*pip, *options, "--dest", folder, *wheels, "uv", DEPENDENCY], check=True)
    for wheel in wheels:
        (folder / wheel.name).unlink()


def _debian() -> Path:
    """The root file system, which is built once per machine."""
    archive = CACHE / f"debian-{hashlib.sha256(repr(_DEBIAN).encode()).hexdigest()[:16]}.tar"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "debian.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not archive.exists():
            partial = CACHE / "debian-partial.tar"
            subprocess.run(["unshare", "--mount", "mmdebstrap", "--quiet", *_DEBIAN, partial], check=True)
            partial.rename(archive)
    return archive
