"""Programs of other projects, from their Debian packages."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from pathlib import Path


def program(package: str, path: str, folder: Path, *libraries: str) -> str:
    """Unpack a program, if this machine lacks it. Installing the package would start a service.

    `libraries` are the packages that it needs, and that this machine may lack too.
    """
    if installed := shutil.which(Path(path).name):
        return installed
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
    libraries = ("liblua5.3-0", "libopentracing-c-wrapper0", "libopentracing1")
    return program("haproxy", "usr/sbin/haproxy", folder, *libraries)
