"""Creates a virtual environment that falls back on the packages of this interpreter, for project.rs."""

import site
import sys
import sysconfig
import venv
from pathlib import Path

folder = Path(sys.argv[1])
venv.create(folder, symlinks=True)
(folder / ".gitignore").write_text("*\n")
inherited = [site.getusersitepackages()] if site.ENABLE_USER_SITE else []
lines = [f"import site; site.addsitedir({path!a})\n" for path in inherited + site.getsitepackages()]
packages = sysconfig.get_path("purelib", "venv", {"base": str(folder)})
Path(packages, "snakepit.pth").write_text("".join(lines))
