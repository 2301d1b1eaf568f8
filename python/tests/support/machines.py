"""Machines on a network of their own: network namespaces with one bridge.

All of them are inside a namespace that ends with the test, even if the test is killed. Nothing else changes.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
_COMMAND_S = 120.0
# Each machine has its own.
_FOLDERS = ("etc/snakepit", "etc/nginx", "var/lib/snakepit", "run/secrets")

# The first process. Changes of these folders are in memory.
_BEGIN = r"""
mount -t tmpfs tmpfs /run
for folder in etc opt var; do
    mkdir -p "/run/$folder" "/run/work/$folder"
    mount -t overlay -o "lowerdir=/$folder,upperdir=/run/$folder,workdir=/run/work/$folder" overlay "/$folder"
done
mkdir -p /etc/{snakepit,nginx} /var/lib/{snakepit,nginx} /var/log/nginx /run/secrets
# The virtual environment for tools.
ln -s "$1" /opt/snakepit
echo 'snakepit:x:999:999::/var/lib/snakepit:/bin/false' >> /etc/passwd
echo 'snakepit:x:999:' >> /etc/group
# Names are in /etc/hosts. Without this, lookups wait for a server outside.
rm -f /etc/resolv.conf
echo 'nameserver 127.0.0.1' > /etc/resolv.conf
ip link add name bridge type bridge
ip link set bridge up
echo ready
read -r
"""
_ADD = r"""
ip netns add "$1"
ip link add name "$2" type veth peer name eth0 netns "$1"
ip link set "$2" master bridge up
ip -n "$1" link set lo up
ip -n "$1" link set eth0 up
for address in "${@:3}"; do
    ip -n "$1" address add "$address/24" dev eth0
    echo "$address $1" >> /etc/hosts
done
"""
# Each command sees the folders of its machine.
_ENTER = r"""
for folder in $FOLDERS; do mount --bind "$MACHINE/$folder" "/$folder"; done
cd "$HOME"
exec bash -euo pipefail -c "$1"
"""
# These programs need a whole operating system. The replacements do what a manual expects from them.
_PROGRAMS = {
    "sudo": 'exec "$@"\n',
    "scp": 'cp "$1" "$MACHINE/../${2%%:*}/home/${2#*:}"\n',
    "ssh": r"""
export MACHINE=$MACHINE/../$1
shift
exec unshare --mount bash -ec 'mount --bind "$MACHINE/var/lib/snakepit" /var/lib/snakepit; exec "$@"' ssh "$@"
""",
    "kubectl": 'exec python -P "$ROOT/python/tests/support/kubectl.py" "$@"\n',
    # Runs the command of the unit, whose user must be able to read its files.
    "systemctl": r"""
unit=$ROOT/packaging/snakepit.service
user=$(sed -n 's/^User=//p' "$unit")
for file in /etc/snakepit/*; do
    setpriv --reuid "$user" --regid "$user" --clear-groups test -r "$file" && continue
    echo "$user cannot read $file"
    exit 1
done
if [ -e "$MACHINE/pid" ]; then
    pid=$(cat "$MACHINE/pid")
    kill "$pid" 2>/dev/null || true
    while kill -0 "$pid" 2>/dev/null; do sleep 0.05; done
    rm "$MACHINE/pid"
fi
case $1 in stop | disable) exit 0 ;; esac
command=$(sed -n 's/^ExecStart=//p' "$unit")
setsid ${command/\/usr\/bin\//} >> "$MACHINE/log" 2>&1 < /dev/null &
echo $! > "$MACHINE/pid"
""",
}
# Records all packets that pass the bridge.
_RECORD = """
import socket, sys
RECEIVE_BUFFER_FORCE = 33
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
packets.setsockopt(socket.SOL_SOCKET, RECEIVE_BUFFER_FORCE, 1 << 26)
with open(sys.argv[1], "wb", buffering=0) as file:
    print("ready", flush=True)
    while True:
        file.write(packets.recv(1 << 17))
"""


def skip_unless_allowed(probe: list[str]) -> None:
    """Skip the test if this command cannot create its namespaces. Even root may lack the capabilities."""
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"cannot create namespaces: {done.stderr.strip()}")


@contextlib.contextmanager
def own_loopback() -> Iterator[list[str]]:
    """A network namespace in which all ports are free. Gives the beginning of a command that runs there."""
    is_root = os.geteuid() == 0
    unshare = ["unshare", "--net", *([] if is_root else ["--map-root-user"])]
    skip_unless_allowed([*unshare, "ip", "link", "set", "lo", "up"])
    command = [*unshare, "sh", "-c", "ip link set lo up && echo ready && exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "ready\n"
        yield [
            "nsenter",
            f"--target={holder.pid}",
            "--net",
            *([] if is_root else ["--user", "--preserve-credentials"]),
        ]


class Network:
    """A network with machines. Needs root, because the machines have several users and file systems."""

    def __init__(self, folder: Path) -> None:
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        skip_unless_allowed([*unshare, "ip", "link", "add", "name", "bridge", "type", "bridge"])
        self.folder = folder
        self._machines = 0
        self._records = 0
        self.processes: list[subprocess.Popen[str]] = []
        programs = folder / "bin"
        programs.mkdir()
        for name, script in _PROGRAMS.items():
            (programs / name).write_text(f"#!/usr/bin/env bash\nset -eu\n{script}")
            (programs / name).chmod(0o755)
        (programs / "snakepit").symlink_to(os.environ["SNAKEPIT_BIN"])
        (programs / "python").write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
        (programs / "python").chmod(0o755)
        # Bash stays the first process, because it must remove ended processes that have lost their parent.
        self._first = subprocess.Popen(
            [*unshare, "bash", "-euc", _BEGIN, "begin", sys.prefix],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert self._first.stdout is not None
        answer = self._first.stdout.readline()
        assert answer == "ready\n", f"this machine does not allow network namespaces: {answer}"

    def add(self, name: str, *addresses: str) -> Machine:
        """A new machine. The others find its addresses by its name."""
        self._machines += 1
        words = [name, f"port-{self._machines}", *addresses]
        subprocess.run([*self.inside(), "bash", "-euc", _ADD, "add", *words], check=True)
        return Machine(self, name, addresses[0])

    def record(self) -> Path:
        """The file with everything that the machines send from now on."""
        self._records += 1
        file = self.folder / f"packets-{self._records}"
        words = [*self.inside(), sys.executable, "-c", _RECORD, str(file)]
        recorder = subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
        self.processes.append(recorder)
        assert recorder.stdout is not None
        assert recorder.stdout.readline() == "ready\n"
        return file

    def inside(self) -> list[str]:
        """The beginning of a command that runs in the namespace of the bridge."""
        namespaces = f"/proc/{self._first.pid}/ns"
        return [
            "nsenter",
            f"--net={namespaces}/net",
            f"--mount={namespaces}/mnt",
            f"--pid={namespaces}/pid_for_children",
        ]

    def close(self) -> None:
        """End all machines with all their processes."""
        # The first process waits for input.
        self._first.communicate()
        for process in self.processes:
            if process.returncode is None:
                process.communicate()


class Machine:
    """A machine with its own address, its own settings and data, and the home folder of one user."""

    def __init__(self, network: Network, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.network = network
        self.folder = network.folder / name
        self._processes = network.processes
        self.home = self.folder / "home"
        for folder in ("home", *_FOLDERS):
            (self.folder / folder).mkdir(parents=True)
        self._enter = [*network.inside(), "ip", "netns", "exec", name, "bash", "-euc", _ENTER, name]
        kept = {name: value for name, value in os.environ.items() if not name.startswith("SNAKEPIT_")}
        self._environment = kept | {
            "HOME": str(self.home),
            "MACHINE": str(self.folder),
            "FOLDERS": " ".join(_FOLDERS),
            "ROOT": str(ROOT),
            "PATH": f"{network.folder}/bin{os.pathsep}{os.environ['PATH']}",
            "SNAKEPIT_PYTHON": sys.executable,
        }

    def start(self, command: str, environment: Mapping[str, str] | None = None) -> subprocess.Popen[str]:
        """Start a shell command, whose standard output and standard error are one pipe."""
        process = subprocess.Popen(
            [*self._enter, command],
            env=self._environment | dict(environment or {}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._processes.append(process)
        return process

    def run(self, command: str, text: str = "", environment: Mapping[str, str] | None = None) -> str:
        """Run a shell command with this input, and return its output."""
        process = self.start(command, environment)
        output, _ = process.communicate(text, timeout=_COMMAND_S)
        assert process.returncode == 0, f"{self.name}$ {command}\n{output}\n{self.log()}"
        return output

    def log(self) -> str:
        """The end of what the node of this machine has written."""
        path = self.folder / "log"
        return path.read_text()[-4000:] if path.exists() else ""
