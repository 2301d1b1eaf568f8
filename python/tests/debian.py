"""Programs of other projects, from their Debian packages."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path


def program(package: str, path: str, folder: Path) -> str:
    """Unpack a program, if this machine lacks it. Installing the package would start a service."""
    if installed := shutil.which(Path(path).name):
        return installed
    download = f"apt-get download {package}"
    script = f"{download} || {{ apt-get update && {download}; }}; dpkg-deb -x {package}_*.deb ."
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True, capture_output=True)
    return str(folder / path)


def nginx(folder: Path) -> str:
    return program("nginx", "usr/sbin/nginx", folder)
