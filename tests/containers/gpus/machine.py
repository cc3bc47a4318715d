"""A machine with mock NVIDIA cards of 24 GiB: device files, a driver, and the toolkit's CDI file.

The driver's `cuInit` takes all memory of every card that it sees, or $MOCK_GIB of it. If that is
taken, it fails, and records the card in the file REFUSALS. NVML shows what is taken.

In a test, as root. The nodes run as a user without root, and each is given its own cards:

    with gpu_machine(tmp_path, cards=6) as machine:
        start_nodes(machine, 3, cards_each=2)
        save_app(engine, 1, machine.files / "app.tar")
        machine.idunno("deploy", "app", f"image:{FILES}/app.tar", "--device", "gpu")
        ...
        assert refusals(machine) == []

From a shell, as root. The command gets its own network and mounts, and keeps its user and folder:

    python -m tests.containers.gpus.machine 2 bash

There, a node with `gpus = "cuda"` finds the two cards, and /run/mock-app is a project to deploy.

The app responds at SCORE with its `version` and the numbers of its `cards`, and runs what is posted
to SHELL. Its variables: LOAD_S delays its start, BROKEN ends it after that, and with ON_CPU it
opens no card.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from tests.containers.drill.machines import CLUSTER, PYTHON, Machine, plain_machine
from tests.containers.engine import BUSYBOX, Engine, busybox_image, write_files

SCORE, SHELL = "/cgi-bin/score", "/cgi-bin/shell"
CDI_FILE = "/run/cdi/nvidia.yaml"
REFUSALS = "/run/mock-driver/refusals"
SOCKET = "/run/nvidia-persistenced/socket"
HOOK = "/usr/bin/nvidia-cdi-hook"
LIBRARIES = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}"
VERSION = "999.1.1"
FIRST_HTTP_PORT = 8001
VIDEO_GROUP = 44
_HERE = Path(__file__).parent
_CONTROLS = ("/dev/nvidia-modeset", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools", "/dev/nvidiactl")
_SOURCES = {"libcuda": "cuda.c", "libnvidia-ml": "nvml.c"}
_MOUNTS = """
mount -t tmpfs -o mode=755 none /run
mkdir -p /run/mock-driver/dev /run/cdi /run/nvidia-persistenced
cd /run/mock-driver
for folder in etc usr; do
    mkdir $folder $folder-work
    mount -t overlay -o lowerdir=/$folder,upperdir=$folder,workdir=$folder-work none /$folder
done
mount -t tmpfs -o mode=755 none dev
mkdir dev/dri dev/pts dev/shm
for name in null zero full random urandom tty ptmx fuse fd stdin stdout stderr; do
    [ ! -e /dev/$name ] || cp -a /dev/$name dev
done
mount --bind /dev/pts dev/pts
mount -t tmpfs none dev/shm
mount --move dev /dev
ip link set lo up
"""
_POST = """
import sys, urllib.error, urllib.request
request = urllib.request.Request(sys.argv[1], sys.stdin.buffer.read(), {"Content-Type": "application/json"})
try:
    response = urllib.request.urlopen(request, timeout=280)
except urllib.error.HTTPError as error:
    response = error
sys.stdout.buffer.write(response.read())
"""
_START = """#!/bin/sh
sleep "${LOAD_S:-0}"
[ -z "$BROKEN" ] || { echo "the weights do not fit"; exit 1; }
exec httpd -f -p 8080 -h /mock_app
"""
_SCORE = r"""#!/bin/sh
head -c "${CONTENT_LENGTH:-0}" >/dev/null
body="{\"version\": $(cat /version), \"cards\": [$CARDS]}"
printf 'Content-Type: application/json\r\nContent-Length: %s\r\n\r\n%s' ${#body} "$body"
"""
_SHELL = r"""#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
sh -c "$(head -c "$CONTENT_LENGTH")" 2>&1
"""
_DOCKERFILE = f"""FROM {BUSYBOX}
COPY root /
USER 1000
EXPOSE 8080
CMD ["sh", "-c", "[ -z \\"$ON_CPU\\" ] || exec /start; exec with-cards /start"]
"""


def card_id(number: int) -> str:
    """As in Device.id."""
    return f"cuda:GPU-00000000-0000-0000-0000-{number:012}"


@contextmanager
def gpu_machine(folder: Path, cards: int) -> Iterator[Machine]:
    """Its user may run containers."""
    with plain_machine(folder) as machine:
        machine.install_podman()
        enter = ["nsenter", f"--target={machine.init}", "--mount", "--pid", "--net"]
        with tempfile.TemporaryDirectory(dir=machine.files) as built:
            _build_driver(Path(built), cards)
            subprocess.run([*enter, "sh", "-ec", _MOUNTS], check=True, umask=0o022)
            _install_driver(Path(built), machine.path("/"), cards)
        machine.sudo("ldconfig")
        yield machine


def start_nodes(machine: Machine, count: int, *, cards_each: int) -> None:
    """n1 gets the first cards, and serves HTTP at FIRST_HTTP_PORT. The others follow."""
    machine.idunno("up", "--nodes", count, "--http", FIRST_HTTP_PORT)
    machine.idunno("down")
    change = (
        "import pathlib, sys; from idunno.node.directory.config import change_setting\n"
        "change_setting(pathlib.Path(sys.argv[1]), 'gpus', sys.argv[2])"
    )
    for node in range(count):
        own = range(node * cards_each, (node + 1) * cards_each)
        machine.as_user(PYTHON, "-c", change, f"{CLUSTER}/n{node + 1}", ",".join(map(card_id, own)))
    machine.idunno("up")


def printed_by(machine: Machine, *words: object) -> str:
    """Both outputs of `idunno WORDS`, which may fail."""
    return machine.as_user("sh", "-c", '"$@" 2>&1 || true', "sh", PYTHON, "-m", "idunno", *words)


def call(machine: Machine, name: str, path: str, body: str = "") -> str:
    """The body of an app's response, through n1."""
    return post(machine, f"/web/{name}{path}", body)


def post(machine: Machine, path: str, body: str) -> str:
    return machine.sudo(PYTHON, "-I", "-c", _POST, f"http://127.0.0.1:{FIRST_HTTP_PORT}{path}", given=body)


def refusals(machine: Machine) -> list[str]:
    """The id of a card for each process that found its memory taken."""
    return machine.path(REFUSALS).read_text().split()


def app_image(engine: Engine, version: int = 1) -> str:
    """Returns the name of an image of 4 MB."""
    busybox_image()
    return engine.build("mock-gpu-app", _DOCKERFILE, _app_files(version))


def save_app(engine: Engine, version: int, path: Path) -> None:
    """In a machine's `files`, it can be deployed from FILES."""
    engine.save(app_image(engine, version), path).chmod(0o644)


def specification(cards: int) -> dict[str, Any]:
    """As `nvidia-ctk cdi generate` writes it."""

    def edits(numbers: Iterable[int]) -> dict[str, Any]:
        nodes = [node for one in numbers for node in (_node(f"/dev/nvidia{one}"), _node(_render_file(one), 0o660))]
        return {"deviceNodes": nodes, "additionalGids": [VIDEO_GROUP]}

    names = [(name, one) for one in range(cards) for name in (str(one), card_id(one).removeprefix("cuda:"))]
    devices = [{"name": name, "containerEdits": edits([one])} for name, one in names]
    common = {
        "env": [f"NVIDIA_CTK_LIBCUDA_DIR={LIBRARIES}", "NVIDIA_VISIBLE_DEVICES=void"],
        "deviceNodes": list(map(_node, _CONTROLS)),
        "hooks": [
            _hook("create-symlinks", "--link", f"libcuda.so.1::{LIBRARIES}/libcuda.so"),
            _hook("update-ldcache", "--folder", LIBRARIES),
            _hook("disable-device-node-modification"),
        ],
        "mounts": [
            cdi_mount(SOCKET, "nosuid", "nodev", "noexec"),
            cdi_mount(REFUSALS, "nosuid", "nodev"),
            *(cdi_mount(f"{LIBRARIES}/{name}.so.{VERSION}", "ro", "nosuid", "nodev") for name in _SOURCES),
        ],
    }
    devices.append({"name": "all", "containerEdits": edits(range(cards))})
    return {"cdiVersion": "0.7.0", "kind": "nvidia.com/gpu", "devices": devices, "containerEdits": common}


def cdi_mount(path: str, *options: str) -> dict[str, Any]:
    return {"hostPath": path, "containerPath": path, "options": [*options, "rbind", "rprivate"]}


def _node(path: str, mode: int = 0o666) -> dict[str, Any]:
    group = {} if mode == 0o666 else {"gid": VIDEO_GROUP}
    return {"path": path, "major": 1, "minor": 3, "fileMode": mode, "permissions": "rwm", **group}


def _hook(*arguments: str) -> dict[str, Any]:
    arguments = (os.path.basename(HOOK), *arguments)
    return {"hookName": "createContainer", "path": HOOK, "args": list(arguments), "env": ["NVIDIA_CTK_DEBUG=false"]}


def _render_file(card: int) -> str:
    return f"/dev/dri/renderD{128 + card}"


def _build_driver(folder: Path, cards: int) -> None:
    constants = [f"-DCARDS={cards}", f'-DREFUSALS="{REFUSALS}"', f'-DVERSION="{VERSION}"']
    for name, source in _SOURCES.items():
        output = ["-shared", "-fPIC", f"-Wl,-soname,{name}.so.1", "-o", folder / f"{name}.so.{VERSION}"]
        subprocess.run(["cc", *constants, *output, _HERE / source], check=True, umask=0o022)


def _install_driver(built: Path, root: Path, cards: int) -> None:
    """Call it after _MOUNTS. Each device file is a copy of /dev/null."""

    def at(path: str) -> Path:
        return root / path.lstrip("/")

    for library in built.iterdir():
        shutil.copy(library, at(LIBRARIES))
    shutil.copy(_HERE / "hook", at(HOOK))
    written = specification(cards)
    for node in (*written["containerEdits"]["deviceNodes"], *written["devices"][-1]["containerEdits"]["deviceNodes"]):
        os.mknod(at(node["path"]), 0o020000, os.makedev(node["major"], node["minor"]))
        os.chown(at(node["path"]), 0, node.get("gid", 0))
        os.chmod(at(node["path"]), node["fileMode"])
    with socket.socket(socket.AF_UNIX) as unused:
        unused.bind(str(at(SOCKET)))
    at(REFUSALS).touch()
    at(CDI_FILE).write_text(yaml.safe_dump(written, sort_keys=False))
    for path, mode in ((SOCKET, 0o777), (REFUSALS, 0o666), (CDI_FILE, 0o644), (HOOK, 0o755)):
        at(path).chmod(mode)


def _app_files(version: int) -> dict[str, str | bytes]:
    """With this machine's C library, against which the driver is built."""
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "with-cards")
        subprocess.run(["cc", "-o", program, _HERE / "with_cards.c", "-ldl"], check=True)
        libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", program], text=True))
        files = {"/bin/with-cards": program.read_bytes(), **{path: Path(path).read_bytes() for path in libraries}}
    texts = {"/start": _START, "/version": str(version), "/etc/ld.so.conf": ""}
    texts |= {f"/mock_app{SCORE}": _SCORE, f"/mock_app{SHELL}": _SHELL}
    return {f"root{path}": content for path, content in {**files, **texts}.items()}


def _run_inside(cards: int, command: list[str]) -> None:
    with tempfile.TemporaryDirectory() as built:
        _build_driver(Path(built), cards)
        subprocess.run(["sh", "-ec", _MOUNTS], check=True, umask=0o022)
        _install_driver(Path(built), Path("/"), cards)
    subprocess.run(["ldconfig"], check=True)
    write_files(Path("/run/mock-app"), {"Dockerfile": _DOCKERFILE, **_app_files(1)})
    os.execvp(command[0], command)


if __name__ == "__main__":
    if sys.argv[1] == "--inside":
        _run_inside(int(sys.argv[2]), sys.argv[3:])
    os.execvp(
        "unshare", ["unshare", "--mount", "--net", sys.executable, "-m", __spec__.name, "--inside", *sys.argv[1:]]
    )
