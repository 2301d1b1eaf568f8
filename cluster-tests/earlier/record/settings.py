"""Records the settings that a release accepts. Usage: SNAKEPIT_BIN=PROGRAM settings.py PAGE OUT

PAGE is docs/reference/settings.md of the same release. OUT is the folder of the recording, which gets `settings/`.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

PAGE, OUT = Path(sys.argv[1]), Path(sys.argv[2], "settings")
IDENTITY = '[node]\nid = 1\ncluster_id = "recorded"\ndata_dir = "data"\n'
# Lists are empty by default. The defaults of `size` and `python` depend on the machine.
TABLES = """labels = { rack = "7", "cpu.arch" = "mine" }

[[member]]
id = 1
client = "127.0.0.1:7001"
peer = "127.0.0.1:7101"
http = "127.0.0.1:7201"

[[pool]]
adapter = "my_tools"
size = 2
python = "python3"
env = { HF_HOME = "/data/hf" }
"""


def printed(text: str, *options: str) -> str | None:
    """The settings in effect with this file, or None if the program refuses them."""
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(text)
        file.flush()
        command = [os.environ["SNAKEPIT_BIN"], "node", "--print-config", "--config", file.name, *options]
        done = subprocess.run(command, check=False, capture_output=True, encoding="utf-8", env={})
    return done.stdout if done.returncode == 0 else None


def furthest(key: str, valid: int, bound: int) -> int:
    """The value nearest to a bound that is valid without any other setting."""
    refused, value = None, bound
    while value != valid:
        if printed(IDENTITY, "--set", f"{key}={value}") is None:
            refused = value
        else:
            valid = value
        if refused is None or abs(refused - valid) == 1:
            break
        value = (valid + refused) // 2
    return valid


everything = printed(IDENTITY + TABLES)
assert everything is not None, "the program refuses the settings of this script"
# The comments name the temporary file.
everything = re.sub(r"^#.*\n| # .*$", "", everything, flags=re.MULTILINE)
OUT.mkdir(parents=True)
(OUT / "all.toml").write_text(f"# All settings with their defaults in this release.\n{everything}", "utf-8")

numbers = re.findall(r"^\| `(\w+\.\w+)` \| `(\d+)` \| (\d+) to (\d+) \|", PAGE.read_text("utf-8"), re.MULTILINE)
lines = [
    f"{key} = {furthest(key, int(default), int(bound))}\n"
    for key, default, *bounds in numbers
    if not key.startswith("pool.")  # `--set` cannot set pools.
    for bound in bounds
]
assert lines, f"{PAGE} has no ranges"
(OUT / "single.txt").write_text("".join(lines), "utf-8")
