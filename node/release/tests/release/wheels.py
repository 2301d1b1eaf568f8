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
    members = {
        f"{name}.py": f"VALUE = {value or version!r}",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/RECORD": "",
    }
    os.makedirs(folder, exist_ok=True)
    with zipfile.ZipFile(Path(folder, file), "w") as wheel:
        for path, text in members.items():
            # A ZipInfo has a fixed date, so the wheel's hash doesn't depend on the clock.
            wheel.writestr(zipfile.ZipInfo(path), text)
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
