"""A stand-in for kubectl and its cluster, on the machines of a `Network`. Run it on one of them.

The machine with a pod's name runs the container's command with the manifest's environment, and its folders
stand for the volumes. There are no images, users, restarts or liveness probes.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

import yaml

NAMESPACE = "team"
PODS = ("snakepit-1", "snakepit-2", "snakepit-3")
_ENTER = """
for folder in $FOLDERS; do mount --bind "$MACHINE/$folder" "/$folder"; done
cd /
exec "$@"
"""


class Pod:
    """A pod of the StatefulSet. It keeps the template with which it was created, as with `OnDelete`."""

    def __init__(self, name: str) -> None:
        self.name, self.folder = name, Path(os.environ["MACHINE"]).parent / name
        self._file = self.folder / "pod.json"

    def create(self, spec: dict[str, Any]) -> None:
        if self._file.exists():
            return
        [container] = spec["containers"]
        assert {it["mountPath"] for it in container["volumeMounts"]} == {
            "/var/lib/snakepit",
            "/run/secrets/snakepit",
        }
        image = (Path(os.environ["ROOT"]) / "packaging/Containerfile").read_text()
        entrypoint = json.loads(re.findall("ENTRYPOINT (.*)", image)[0])
        with (self.folder / "log").open("w") as log:
            process = subprocess.Popen(
                self._inside([*container.get("command", entrypoint), *container.get("args", [])]),
                env=self._environment(container),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._file.write_text(json.dumps({"pid": process.pid, "container": container}))

    def delete(self) -> None:
        pid = self._read()["pid"]
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
            while True:
                time.sleep(0.02)
                os.kill(pid, 0)
        self._file.unlink()

    def exec(self, command: list[str]) -> None:
        pod = self._read()
        os.kill(pod["pid"], 0)
        os.execvpe("ip", self._inside(command), self._environment(pod["container"]))

    def is_ready(self) -> bool:
        probe = self._read()["container"]["readinessProbe"]["httpGet"]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{self.name}:{probe['port']}{probe['path']}"):
                return True
        except OSError:
            return False

    def _read(self) -> Any:
        return json.loads(self._file.read_text())

    def _inside(self, command: list[str]) -> list[str]:
        return ["ip", "netns", "exec", self.name, "bash", "-euc", _ENTER, self.name, *command]

    def _environment(self, container: dict[str, Any]) -> dict[str, str]:
        fields = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}
        variables = {"MACHINE": str(self.folder), "HOME": str(self.folder / "home")}
        for entry in container["env"]:
            value = entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], value)
        return os.environ | variables


def main(words: list[str]) -> None:
    template = Path(os.environ["MACHINE"]) / "template.json"
    match words:
        case ["create", "secret", "generic", "snakepit", *files]:
            for name in PODS:
                (secret := Pod(name).folder / "run/secrets/snakepit").mkdir()
                for file in files:
                    shutil.copy(file.removeprefix("--from-file="), secret)
        case ["apply", "-f", file]:
            *_, stateful_set = yaml.safe_load_all(Path(file).read_text())
            spec = stateful_set["spec"]
            assert (spec["replicas"], spec["updateStrategy"]["type"]) == (len(PODS), "OnDelete")
            template.write_text(json.dumps(spec["template"]["spec"]))
            for name in PODS:
                Pod(name).create(spec["template"]["spec"])
        case ["delete", "statefulset", "snakepit", "--cascade=foreground", *options]:
            if template.exists() or options != ["--ignore-not-found"]:
                template.unlink()
                for name in PODS:
                    Pod(name).delete()
        case ["delete", "pod", *names]:
            for name in names:
                Pod(name).delete()
                Pod(name).create(json.loads(template.read_text()))
        case ["exec", "-i", name, "--", *command] | ["exec", name, "--", *command]:
            Pod(name).exec(command)
        case ["wait", "statefulset/snakepit", "--for=jsonpath={.status.readyReplicas}=3", _]:
            while not all(Pod(name).is_ready() for name in PODS):
                time.sleep(0.1)
        case _:
            sys.exit(f"the stand-in for kubectl lacks {words}")


if __name__ == "__main__":
    main(sys.argv[1:])
