"""Runs a file for Kubernetes on machines in network namespaces, without containers."""

from __future__ import annotations

import re
import shlex
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from tests.support.machines import ROOT, Machine, Network

NAMESPACE = "team"
_STOP = 'pid=$(cat "$MACHINE/pid"); kill "$pid" || true; while kill -0 "$pid"; do sleep 0.05; done'


@dataclass
class Pod:
    """A machine, which keeps its address and its volume, and the container that runs there."""

    machine: Machine
    container: dict[str, Any] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    is_running: bool = False
    # Kubernetes starts a container some time after the command that asks for it.
    is_awaited: bool = False
    # Kubernetes keeps a deleted volume while its pod runs.
    is_volume_deleted: bool = False

    def path(self, path: str) -> Path:
        return self.machine.folder / path.removeprefix("/")

    def run(self, command: str) -> str:
        assert self.is_running
        return self.machine.run(command, environment=self.environment)

    def stop(self) -> None:
        if self.is_running:
            self.machine.run(_STOP)
        self.is_running = self.is_awaited = False
        if self.is_volume_deleted:
            self.delete_volume()

    def delete_volume(self) -> None:
        self.is_volume_deleted = self.is_running
        if not self.is_running:
            [mount] = [mount for mount in self.container["volumeMounts"] if mount["name"] == "data"]
            shutil.rmtree(self.path(mount["mountPath"]))
            self.path(mount["mountPath"]).mkdir()


class Platform:
    """What Kubernetes does with the commands of the page: pods are machines, and secrets are folders."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.administrator = network.add("administrator", "10.0.0.11")
        (self.administrator.home / "packaging").symlink_to(ROOT / "packaging")
        self.secrets: dict[str, Path] = {}
        self._pods: dict[str, Pod] = {}
        self._stateful_set: dict[str, Any] = {}
        # The names of the images that are built, in each archive, and on the platform.
        self._built: set[str] = set()
        self._archives: dict[str, str] = {}
        self._images: set[str] = set()

    @property
    def pods(self) -> dict[str, Pod]:
        """The pods that run."""
        return {name: pod for name, pod in self._pods.items() if pod.is_running}

    def type(self, command: str) -> None:
        """Run a command that the page shows."""
        match shlex.split(command):
            case ["podman", "build", "-f", path, "-t", image, "."]:
                assert (ROOT / path).exists()
                self._built.add(image)
            case ["podman", "save", "-o", archive, image]:
                assert image in self._built
                self._archives[archive] = image
            case ["kind", "load", "image-archive", archive]:
                self._images.add(self._archives[archive])
            case ["until", "kubectl", "exec", pod, "--", "true;", "do", "sleep", "1;", "done"]:
                self.pods[pod].is_awaited = True
            case ["kubectl", "delete", *words]:
                self._delete(words)
            case ["kubectl", *words]:
                self._kubectl(words)
            case _:
                self.administrator.run(command)
        if self._stateful_set:
            self._reconcile()

    def mount(self, machine: Machine, secret: str, path: str) -> None:
        """Put a secret into a folder of a machine."""
        folder = machine.folder / path.removeprefix("/")
        folder.mkdir(exist_ok=True)
        shutil.copy(self.secrets[secret], folder)

    def probe(self, pod: str, name: str) -> bool:
        """Whether a probe of a pod succeeds."""
        probe = self.pods[pod].container[name]["httpGet"]
        url = f"http://{self.pods[pod].machine.address}:{probe['port']}{probe['path']}"
        return "200" in self.administrator.run(f"curl -s -o /dev/null -w '%{{http_code}}' {url} || true")

    def _kubectl(self, words: list[str]) -> None:
        home = self.administrator.home
        match words:
            case ["create", "secret", "generic", name, source]:
                folder = self.network.folder / f"secret-{name}"
                folder.mkdir()
                self.secrets[name] = Path(shutil.copy(home / source.removeprefix("--from-file="), folder))
            case ["apply", "-f", path]:
                resources = yaml.safe_load_all((home / path).read_text())
                [self._stateful_set] = [item for item in resources if item["kind"] == "StatefulSet"]
            case ["scale", "statefulset", name, replicas]:
                assert name == self._stateful_set["metadata"]["name"]
                self._stateful_set["spec"]["replicas"] = int(replicas.removeprefix("--replicas="))
            case ["cp", source, target]:
                pod, path = target.split(":")
                assert self.pods[pod].is_awaited, "the container may not exist yet"
                shutil.copytree(home / source, self.pods[pod].path(path))
            case ["exec", pod, "--", *command]:
                assert self.pods[pod].is_awaited, "the container may not exist yet"
                text, _, target = shlex.join(command).partition(" '>' ")
                output = self.pods[pod].run(f'{text} 2>> "$MACHINE/log"')
                if target:
                    (home / target).write_text(output)
            case _:
                raise AssertionError(f"unknown command: {words}")

    def _delete(self, words: list[str]) -> None:
        match words:
            case ["pod", pod]:
                self.pods[pod].stop()
            case ["statefulset", name, "--cascade=foreground", *_]:
                assert name == self._stateful_set["metadata"]["name"]
                self._stateful_set = {}
                for running in self.pods.values():
                    running.stop()
            case ["pvc", "-l", "app=snakepit"]:
                assert not self.pods, "kubectl would wait for ever"
                for stopped in self._pods.values():
                    stopped.delete_volume()
            case ["pvc", claim, *options]:
                owner = self._pods[claim.removeprefix("data-")]
                assert options == ["--wait=false"] or not owner.is_running, "kubectl would wait for ever"
                owner.delete_volume()
            case _:
                raise AssertionError(f"unknown command: {words}")

    def _reconcile(self) -> None:
        """Start the missing pods of the StatefulSet, and stop those that are too many."""
        name, spec = self._stateful_set["metadata"]["name"], self._stateful_set["spec"]
        first = spec["ordinals"]["start"]
        wanted = {f"{name}-{number}": number for number in range(first, first + spec["replicas"])}
        for pod in self.pods.keys() - wanted:
            self.pods[pod].stop()
        for pod, number in wanted.items():
            if pod not in self._pods:
                # Only the name that resolves in all namespaces.
                host = f"{pod}.{spec['serviceName']}.{NAMESPACE}.svc"
                self._pods[pod] = Pod(self.network.add(host, f"10.0.0.{20 + number}"))
            if pod not in self.pods:
                self._start(pod, spec["template"]["spec"])

    def _start(self, name: str, spec: dict[str, Any]) -> None:
        pod = self._pods[name]
        [container] = spec["containers"]
        assert container["image"] in self._images
        assert container["imagePullPolicy"] == "IfNotPresent"
        secrets = {volume["name"]: volume["secret"]["secretName"] for volume in spec["volumes"]}
        for mount in container["volumeMounts"]:
            if mount["name"] in secrets:
                self.mount(pod.machine, secrets[mount["name"]], mount["mountPath"])
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE}
        pod.container, pod.environment = container, environment(container["env"], fields)
        pod.is_running = True
        words = shlex.join([*container.get("command", ["snakepit"]), *container.get("args", [])])
        pod.run(f'{words} >> "$MACHINE/log" 2>&1 & echo $! > "$MACHINE/pid"')


def environment(variables: list[dict[str, Any]], fields: dict[str, str]) -> dict[str, str]:
    """The environment variables of a container."""
    values: dict[str, str] = {}
    for variable in variables:
        if "value" in variable:
            value = re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], variable["value"])
        else:
            value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        values[variable["name"]] = value
    return values
