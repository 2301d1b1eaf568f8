"""Runs the script of a deployed project that has this file's name. metadata.rs copies it for each script."""

import sys
from importlib import metadata
from pathlib import Path

if __name__ == "__main__":
    launcher = Path(__file__).resolve()
    release = launcher.parents[2]
    sys.path[0] = str(release / "source")
    sys.path.append(str(release / "source" / "src"))
    [project] = metadata.distributions(path=[str(release / "metadata")])
    entries = project.entry_points.select(name=launcher.name)
    script = next(entry for entry in entries if entry.group in ("console_scripts", "gui_scripts"))
    sys.exit(script.load()())
