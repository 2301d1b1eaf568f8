"""Programs of other projects, from their Debian packages."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from pathlib import Path


def program(package: str, path: str, folder: Path) -> str:
    """Unpack a program with its missing libraries. Installing the package would start a service."""
    if installed := shutil.which(Path(path).name):
        return installed
    simulate = ["apt-get", "install", "--simulate", "--no-install-recommends", package]
    if subprocess.run(simulate, check=False, capture_output=True).returncode:
        subprocess.run(["apt-get", "update"], check=True, capture_output=True)
    libraries = re.findall(r"^Inst (lib\S+)", subprocess.check_output(simulate, text=True), re.MULTILINE)
    libraries = [name for name in libraries if not name.startswith("libjs-")]
    download = f"apt-get download {package} {' '.join(libraries)}"
    unpack = "; ".join(f"dpkg-deb -x {name}_*.deb ." for name in (package, *libraries))
    script = f"{download} || {{ apt-get update && {download}; }}; {unpack}"
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True, capture_output=True)
    if not libraries:
        return str(folder / path)
    places = shlex.quote(":".join(map(str, folder.glob("usr/lib/*-linux-*"))))
    starter = folder / f"start-{package}"
    starter.write_text(f'#!/bin/sh\nLD_LIBRARY_PATH={places} exec {shlex.quote(str(folder / path))} "$@"\n')
    starter.chmod(0o755)
    return str(starter)


def nginx(folder: Path) -> str:
    return program("nginx", "usr/sbin/nginx", folder)


def haproxy(folder: Path) -> str:
    return program("haproxy", "usr/sbin/haproxy", folder)
