"""A typed call is rejected exactly if it is known to reach a function other than its own."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from snakepit import errors, testing

MAIL = "@mark\ndef send(n): return n + 1\n"
BILLING = "@mark\ndef send(n): return n + 2\n"
IMPORT = "from mail import send\n"
# The adapter and the module `billing`, and what `billing.send` returns for 0. None if it is rejected.
CASES = {
    "other module": (IMPORT, BILLING, None),
    "both imported": (f"import billing\n{IMPORT}", BILLING, None),
    "the adapter's own": (MAIL, BILLING, None),
    "constant": (IMPORT, "@mark\ndef send(n): return 2", None),
    "method of that name": (IMPORT, "@mark\ndef send(n): return n.send('send')", None),
    "unrelated import": ("@mark\ndef send(n): from .models import Mail; Mail(n).send()", BILLING, None),
    "copy": (IMPORT, MAIL, 1),
    "placeholder": (IMPORT, "@mark\ndef send(n): return NotImplemented", 1),
    "cast": (IMPORT, "@mark\ndef send(n): return typing.cast(Result, None)", 1),
    "raising helper": (IMPORT, "def no(n): raise OSError\n@mark\ndef send(n): return no(n)", 1),
    "shared helper": (
        "from billing import f\n@mark\ndef send(n): return f(n)",
        f"{BILLING}f = lambda n: 2",
        2,
    ),
    "dynamic wrapper": (
        "import importlib\n@mark\ndef send(n): return importlib.import_module('billing').send(n)",
        BILLING,
        2,
    ),
    "late import": ("@mark\ndef send(n): from billing import send as f; return f(n)", BILLING, 2),
    "default": (
        "import billing\ng = lambda n, f=billing.send: f(n)\n@mark\ndef send(n): return g(n)",
        BILLING,
        2,
    ),
    "same": ("from billing import send", BILLING, 2),
    "renamed": (f"{IMPORT}from billing import send as bill", BILLING.replace("mark", "mark(name='b')"), 2),
    "exported": (IMPORT, IMPORT, 1),
    "unmarked": (IMPORT, "def send(n): return n", 1),
    "stub": (IMPORT, "@mark\ndef send(n): ...", 1),
    "documented stub": (IMPORT, "@mark\ndef send(n): 'Sends.'; return 0", 1),
    "raising stub": (IMPORT, "@mark\ndef send(n): raise Exception(f'remote: {n}')", 1),
    "caller's wrapper": (IMPORT, "import mail\n@mark\ndef send(n): return mail.send(n)", 1),
    "proxy": (IMPORT, "@mark\ndef send(n): return client.call('send', n=n)", 1),
    "wrapper": ("import billing\n@mark\ndef send(n): return billing.send(n)", BILLING, 2),
    "late wrapper": ("@mark\ndef send(n): import billing; return billing.send(n)", BILLING, 2),
    "indirect wrapper": (
        "import billing\nclass A:\n def f(self, n): return billing.send(n)\n"
        "a = A()\n@mark\ndef send(n): return a.f(n)",
        BILLING,
        2,
    ),
}
# These calls run, but the worker warns when it starts.
DOUBTFUL = ("copy", "shared helper", "caller's wrapper", "proxy")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (tmp_path / "pyproject.toml").write_text("[tool.snakepit]\nadapter = 'store'")
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    for name in ("store", "mail", "billing"):
        sys.modules.pop(name, None)


def write(folder: Path, mark: str = "durable", **modules: str) -> None:
    for name, code in modules.items():
        (folder / f"{name}.py").write_text(f"from snakepit import {mark} as mark\n{code}\n")
    importlib.invalidate_caches()


@pytest.mark.parametrize("mark", ["tool", "durable", "workflow"])
@pytest.mark.parametrize("case", CASES)
def test_which_function_runs(folder: Path, case: str, mark: str, caplog: pytest.LogCaptureFixture) -> None:
    store, billing, expected = CASES[case]
    write(folder, mark, store=store, mail=MAIL, billing=billing)
    send = importlib.import_module("billing").send
    with testing.connect(project=folder) as client:
        assert ("doesn't serve billing.send" in caplog.text) == (expected is None or case in DOUBTFUL)
        for run in (lambda: client.call(send, n=0).value, lambda: client.submit(send, n=0).result()):
            if expected is None:
                with pytest.raises(errors.ToolError, match=r"the caller means billing\.send"):
                    run()
            else:
                assert run() == expected


@pytest.mark.parametrize("rest", [None, IMPORT, "import mail\ndef send(n): return mail.send(n)"])
def test_a_caller_from_before_a_move(folder: Path, rest: str | None) -> None:
    write(folder, store=IMPORT, mail=MAIL, billing=MAIL)
    old, new = (importlib.import_module(name).send for name in ("billing", "mail"))
    (folder / "billing.py").unlink()
    if rest:
        write(folder, billing=rest)
    with testing.connect(project=folder) as client:
        for send in (old, new, "send"):
            assert client.submit(send, n=0, job_name="same").result() == 1


def test_a_double_replaces_a_tool(folder: Path) -> None:
    write(folder, mail=MAIL, billing=BILLING)
    double, real = map(importlib.import_module, ("mail", "billing"))
    for adapter in (double, [double.send]):
        with testing.connect(adapter) as client:
            assert client.call(real.send, n=0).value == 1
