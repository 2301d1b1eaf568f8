"""Runs the image, compose.yaml and the Debian package with a real container engine."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.manual.examples import Block, examples_of, read
from tests.manual.manual import commands
from tests.support import podman as engine
from tests.support.machines import ROOT
from tests.support.podman import Podman
from tests.support.waiting import eventually

PAGE = "docs/operations/remote.md"
ENDPOINTS = "--endpoints 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
WAIT = "snakepit cluster status --wait 2m"

# The first test also builds the images. Each command has its own timeout.
pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory, wheels: list[Path]) -> Iterator[Podman]:
    """A machine whose folder is like a clone after `scripts/package`. It also has the project `chat`."""
    folder = tmp_path_factory.mktemp("podman")
    shutil.copytree(ROOT / "packaging", folder / "packaging")
    shutil.copy(ROOT / ".dockerignore", folder)
    (folder / "dist").mkdir()
    with engine.start(folder, wheels) as podman:
        podman.run('mount --bind -o ro "$1" dist; snakepit init chat', wheels[0].parent)
        yield podman


@pytest.fixture
def podman(machine: Podman) -> Iterator[Podman]:
    """Shows the messages of the containers if a test fails, and removes them."""
    yield machine
    print(machine.run("for name in $(podman ps -aq); do podman logs --tail=40 $name 2>&1; done"))
    machine.run("podman rm --all --force --time=0; podman volume rm --all")


@pytest.fixture(scope="module")
def image(machine: Podman) -> str:
    engine.need("docker-compose")
    machine.run("docker-compose -f packaging/compose.yaml build")
    # Compose would restart a broken image in a tight loop.
    machine.run("podman run --rm snakepit --version")
    return "snakepit"


def deploy(podman: Podman, options: str) -> None:
    podman.run(f"snakepit deploy chat {options}")


def add_one(podman: Podman, options: str) -> float:
    """Call a tool of `chat`, which counts in a session."""
    return float(podman.run(f"snakepit call add_up amount=1 --session kept {options}"))


@examples_of(PAGE, "Containers")
@pytest.mark.parametrize("is_locked_down", [False, True])
def test_compose(podman: Podman, image: str, examples: list[Block], is_locked_down: bool) -> None:
    [start, locked_down] = examples
    (podman.folder / "locked-down.yaml").write_text(locked_down.text)
    compose = "docker-compose -f packaging/compose.yaml" + " -f locked-down.yaml" * is_locked_down
    for command in commands(start.text):
        # Compose has built the image already, and would not reuse its layers.
        text = command.text.replace(" --build", "")
        podman.run(text.replace("docker compose -f packaging/compose.yaml", compose))
    identity = podman.run(f"{compose} exec -T node-1 sh -c 'id -u; uv --version > /dev/null'")
    assert identity == ("12345\n" if is_locked_down else "1000\n")

    def nodes(role: str) -> list[int]:
        status = json.loads(podman.run(f"{WAIT} -o json {ENDPOINTS}"))
        return [node["node"] for node in status if node["role"] == role]

    deploy(podman, f"--endpoints 127.0.0.1:700{nodes('follower')[0]}")
    podman.run("snakepit session create kept")
    assert add_one(podman, ENDPOINTS) == 1
    for port in (7301, 7302, 7303):
        answer = podman.run(f"""curl -fsS 127.0.0.1:{port}/v1/call/greet -d '{{"name": "ada"}}'""")
        assert "hello ada" in answer
        assert "<html" in podman.run(f"curl -fsS 127.0.0.1:{port}/")

    [leader] = nodes("leader")
    podman.run(f"{compose} kill node-{leader}")
    assert add_one(podman, ENDPOINTS) == 2
    assert len(podman.run("podman ps --quiet").split()) == 2
    # What podman-restart.service does after a reboot.
    podman.run("podman start --all --filter restart-policy=always")
    assert len(nodes("follower")) == 2

    podman.run(f"{compose} down; {compose} up --detach; {WAIT}")
    assert add_one(podman, ENDPOINTS) == 3
    assert podman.run("snakepit log verify").count(" ok\n") == 3
    assert "— snakepit/compose" in podman.run(f"{compose} exec -T node-1 sh -c 'cat /data/checkpoints/*'")
    podman.run(f"{compose} down --volumes")


@examples_of("docs/start/install.md", "Develop on a Mac")
def test_dev_with_a_mounted_project(podman: Podman, image: str, examples: list[Block]) -> None:
    [recipe] = examples
    [init, enter, serve, logs] = commands(recipe.text.replace("\\\n", ""))
    podman.run(f"{init.text}; {enter.text}")
    # As on a Mac, the files belong to another user, and the project's interpreter doesn't run here.
    podman.run(
        f"""
        cd shop; mkdir -p .venv/bin; touch .venv/pyvenv.cfg; ln -s /opt/homebrew/bin/python3 .venv/bin/python
        sed -i 's/dependencies = ../dependencies = ["{engine.DEPENDENCY}"]/' pyproject.toml
        echo 'import {engine.DEPENDENCY}' >> shop_tools.py
        chown -R 501:20 .; {serve.text}
        """
    )

    def greets(word: str) -> None:
        code = "import snakepit; print(snakepit.connect().call('greet', name='ada').value)"
        assert f"{word} ada" in podman.run('python -c "$1"', code)

    eventually(lambda: podman.run(f"{logs.text.replace('--follow', '')} 2>&1 | grep 'serving shop'"), 180)
    greets("hello")
    assert "<html" in podman.run("curl -fsS http://localhost:7301/")
    podman.run(
        "curl -fsS localhost:7301/v1/call/greet -H 'Origin: http://localhost:7301' -d $1", '{"name":"a"}'
    )
    podman.run("podman exec dev snakepit session create kept")
    assert add_one(podman, "") == 1
    podman.run("sed -i s/hello/welcome/ shop/shop_tools.py")
    eventually(lambda: greets("welcome"))
    podman.run(f"podman restart dev; {WAIT}")
    eventually(lambda: greets("welcome"))
    assert add_one(podman, "") == 2
    # A Mac's mount supports no Unix sockets.
    assert podman.run("ls -A shop/.snakepit") == ""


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


def start_pod(podman: Podman, image: str) -> str:
    """Run one pod of kubernetes.yaml as a cluster. Returns a script with which `snakepit` runs in the pod."""
    *_, stateful_set = yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text())
    spec = stateful_set["spec"]["template"]["spec"]
    [container] = spec["containers"]
    user, group = spec["securityContext"]["runAsUser"], spec["securityContext"]["fsGroup"]
    values = environment(container["env"], {"metadata.name": "snakepit-1", "metadata.namespace": "team"})
    own = values["SNAKEPIT_ADVERTISE__CLIENT"]
    values |= {"SNAKEPIT_NODE__JOIN": own, "SNAKEPIT_ENDPOINTS": own}
    options = [f"--env={name}={value}" for name, value in values.items()]
    options += [f"--volume=./pod/{mount['name']}:{mount['mountPath']}" for mount in container["volumeMounts"]]
    options += [f"--user={user}", f"--group-add={group}", f"--add-host={own.partition(':')[0]}:127.0.0.1"]
    # Volumes belong to root and to the group in fsGroup.
    podman.run(
        f"""
        rm -rf pod; mkdir -p pod/data pod/key; snakepit cluster keygen pod/key/node.key
        snakepit log keygen pod/key/signing.key
        chown -R 0:{group} pod; chmod 2775 pod/data; chmod 440 pod/key/*
        podman run --detach --name=pod "$@"
        """,
        *options,
        image,
        *container["args"],
    )
    shell = f'snakepit() {{ podman exec pod snakepit "$@" --node-key {values["SNAKEPIT_NODE__KEY"]}; }}'
    podman.run(f"{shell}; snakepit cluster init")
    return shell


def test_pod(podman: Podman, image: str) -> None:
    shell = start_pod(podman, image)
    podman.run(f"{shell}; snakepit pool add demo --adapter snakepit.demo.showcase --size 1 --wait 1m")
    assert podman.run(f"{shell}; snakepit call add a=2 b=40") == "42\n"
    eventually(lambda: podman.run("grep -r '— snakepit' pod/data/checkpoints"))
    assert podman.run("podman stop --time=60 pod > /dev/null; podman wait pod") == "0\n"


@examples_of("docs/start/install.md", "Build a release", "console")
def test_debian_package_under_systemd(podman: Podman, examples: list[Block]) -> None:
    [install] = examples
    [settings] = read(PAGE, "Production setup with systemd", "toml")
    podman.run(
        """
        podman network create --subnet=10.0.0.0/24 --gateway=10.0.0.254 servers
        # Without this capability, systemd would ignore the unit's ProtectSystem.
        podman run --detach --name=server --systemd=always --cap-add=SYS_ADMIN \\
            --network=servers --ip=10.0.0.1 --volume=./dist:/root/dist:ro --workdir=/root \\
            "$1" /lib/systemd/systemd
        """,
        engine.BASE,
    )

    def server(script: str) -> str:
        return podman.run('podman exec server bash -euc "$1"', script).strip()

    def unit(name: str) -> str:
        return server(f"systemctl show snakepit --value --property={name}")

    eventually(lambda: unit("ActiveState"))
    for command in commands(install.text):
        server(command.text)
    assert (unit("ActiveState"), unit("UnitFileState")) == ("inactive", "disabled")
    podman.run("snakepit cluster keygen node.key; podman cp node.key server:/root/")
    server("snakepit log keygen signing.key")
    server("install -D -o snakepit -m 400 -t /etc/snakepit node.key signing.key")
    server(f"echo {shlex.quote(settings.text)} > /etc/snakepit/node.toml; systemctl enable --now snakepit")
    options = "--endpoints 10.0.0.1:7001 --node-key node.key"
    podman.run(f"snakepit cluster init {options}; snakepit session create kept {options}")
    deploy(podman, options)
    assert add_one(podman, options) == 1

    server("systemctl kill --signal=KILL --kill-whom=main snakepit")
    podman.run(f"{WAIT} {options}")
    assert (add_one(podman, options), unit("NRestarts")) == (2, "1")
    podman.run(f"podman restart --time=60 server; {WAIT} {options}")
    assert add_one(podman, options) == 3

    # The operator decides when an upgraded node restarts.
    pid = unit("MainPID")
    server("dpkg -i dist/snakepit_*.deb")
    assert unit("MainPID") == pid
    server("dpkg --purge snakepit")
    server(f"test ! -e /proc/{pid}; test -d /var/lib/snakepit/data")
    assert server("find /etc/systemd -name 'snakepit*'") == ""


@examples_of(PAGE, "Bake code into an image")
def test_code_baked_into_the_image(podman: Podman, image: str, examples: list[Block]) -> None:
    [containerfile, steps] = examples
    [build, add] = commands(steps.text)
    project = shutil.copytree(podman.folder / "chat", podman.folder / "baked")
    (project / "Containerfile").write_text(containerfile.text)
    manifest, tools = project / "pyproject.toml", project / "chat_tools.py"
    needed = f'dependencies = ["{engine.DEPENDENCY}"]'
    manifest.write_text(manifest.read_text().replace("dependencies = []", needed))
    tools.write_text(f"{tools.read_text()}\nimport {engine.DEPENDENCY}\n")
    podman.run(f"cd baked; {build.text}")
    shell = start_pod(podman, "chat")
    assert "hello ada" in podman.run(f"{shell}; {add.text}; snakepit call greet name=ada")
