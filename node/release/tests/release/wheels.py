"""Builds wheels for tests, as a script (FOLDER NAME VERSION [REQUIREMENT...]) or as a build backend."""

import os
import sys
import time
import zipfile
from pathlib import Path


def write(folder: str, name: str, version: str, *requirements: str, value: str = "") -> str:
    """Write a wheel whose module has the variable `VALUE`."""
    file, info = f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    needs = "".join(f"Requires-Dist: {it}\n" for it in requirements)
    os.makedirs(folder, exist_ok=True)
    with zipfile.ZipFile(Path(folder, file), "w") as wheel:
        wheel.writestr(f"{name}.py", f"VALUE = {value or version!r}")
        wheel.writestr(
            f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}"
        )
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")
    return file


def build_wheel(folder: str, *_: object, **__: object) -> str:
    """Build the package `lib`. If its value is a path, report there and hang."""
    value = Path("value").read_text()
    if value.startswith("/"):
        Path(value).write_text(f"{os.getpid()} {os.nice(0)}")
        time.sleep(300)
    return write(folder, "lib", "1", value=value)


if __name__ == "__main__":
    write(*sys.argv[1:])
