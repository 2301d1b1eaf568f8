# `snakepit doctor` runs this script to get the versions of Python and of the package `snakepit`. The output
# is a JSON object, even if packages are missing or a file of the user hides a module of Python.
import os
import sys

# Packages that a file in the working directory hides, too.
PACKAGES = {"snakepit", "google", "grpc"}


def own_folders():
    """The folders that Python searches before its own: the working directory, and those in PYTHONPATH."""
    library = os.path.dirname(os.__file__)
    folders = []
    for folder in sys.path:
        path = os.path.abspath(folder)
        if path == library or (path.endswith(".zip") and os.path.dirname(path) == os.path.dirname(library)):
            break
        folders.append(path)
    return folders


def hiding_file(error):
    """The file of the user that was imported in place of a module, and the name of this module."""
    folders = own_folders()
    files = [getattr(module, "__file__", None) for module in list(sys.modules.values())]
    trace = error.__traceback__
    while trace is not None:
        files.append(trace.tb_frame.f_code.co_filename)
        trace = trace.tb_next
    for file in files:
        folder, name = os.path.split(os.path.abspath(file or ""))
        is_package = name == "__init__.py"
        if is_package:
            folder, name = os.path.split(folder)
        name = name.partition(".")[0]
        known = name in getattr(sys, "stdlib_module_names", ()) or (name in PACKAGES and not is_package)
        if file and folder in folders and known:
            return {"file": os.path.abspath(file), "module": name, "is_package": name in PACKAGES}
    return None


facts = {"executable": sys.executable, "version": list(sys.version_info[:3])}
try:
    import importlib
    import json
    import sysconfig

    facts["package"] = importlib.import_module("snakepit").__version__
    # Everything that a worker imports before its adapter. The generated gRPC code refuses old packages.
    importlib.import_module("snakepit.worker._worker")
except BaseException as error:
    facts["error"] = f"{type(error).__name__}: {error}"
    facts["hiding"] = hiding_file(error)
    own = own_folders()
    sys.path = [folder for folder in sys.path if os.path.abspath(folder) not in own]
    for name, module in list(sys.modules.items()):
        file = os.path.abspath(getattr(module, "__file__", None) or "/")
        if any(file.startswith(os.path.join(folder, "")) for folder in own):
            del sys.modules[name]
    import json
    import sysconfig
facts["free_threaded"] = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
# Debian and others mark their Python so that pip installs only into virtual environments.
mark = os.path.join(sysconfig.get_path("stdlib"), "EXTERNALLY-MANAGED")
facts["is_managed"] = sys.prefix == sys.base_prefix and os.path.exists(mark)
facts["lacks_pip"] = not any(os.path.isdir(os.path.join(folder, "pip")) for folder in sys.path)
print(json.dumps(facts))
