"""The process that does one job for podman.py. Each needs the rights over subordinate ids."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from idunno.ipc.parent import die_with
from idunno.sandbox import namespaces
from idunno.sandbox.containers import creation, netlink
from idunno.sandbox.containers.configuration import Storage, error_in
from idunno.sandbox.containers.enclosure import IMAGES, TEMPORARY, Enclosure, Mount
from idunno.sandbox.containers.network import Network
from idunno.sandbox.containers.users import Users, new_users

REMOVALS_MAX: Final = 3
"""A killed container may still create a file while its folder is removed."""
_REGISTRY: Final = ("127.0.0.1", 5000)
"""The port is free, since each job has a network of its own."""
_EMPTY_TAR: Final = bytes(1024)
_PROGRAMS: Final = ("/usr", "/bin", "/lib", "/lib64")


def _run(users: Users, scratch: str, images: str, *arguments: str) -> None:
    with Enclosure(users, [Mount(images, IMAGES, is_writable=True)], Storage(IMAGES)) as enclosure:
        sys.stdout.write(enclosure.podman(*arguments))


def _pull(users: Users, scratch: str, images: str, name: str) -> None:
    """The node is the registry. Our standard input takes a listener in Podman's network to it."""
    # Podman copies layers to its temporary folder, so that is on the disk.
    mounts = [Mount(images, IMAGES, is_writable=True), Mount(scratch, TEMPORARY, is_writable=True)]
    with Enclosure(users, mounts, Storage(IMAGES)) as enclosure:
        with open(enclosure.namespace("net"), "rb") as network:
            listener = namespaces.within(network.fileno(), _listen_on_loopback)
        host, port = listener.getsockname()
        with listener, socket.socket(fileno=os.dup(sys.stdin.fileno())) as node:
            socket.send_fds(node, [b"\n"], [listener.fileno()])
        enclosure.podman("pull", "--quiet", "--tls-verify=false", f"docker://{host}:{port}/{name}")


def _listen_on_loopback() -> socket.socket:
    netlink.set_up("lo")
    return socket.create_server(_REGISTRY)


def _trial(users: Users, scratch: str) -> None:
    with creation.enclosure_for(users, scratch) as enclosure:
        try_container(enclosure, scratch)


def try_container(enclosure: Enclosure, scratch: str, prepare: Callable[[Path], None] = lambda root: None) -> None:
    """Run the machine's own `true` in an empty image. `prepare` gets the root of its layer."""
    Network(enclosure.namespace("net"))
    enclosure.podman("import", "--quiet", "-", "localhost/empty", given=_EMPTY_TAR)
    options = creation.run_options(enclosure, {}, ["/bin/true"], has_ports=False)
    programs = [f"--volume={folder}:{folder}:ro" for folder in _PROGRAMS if os.path.isdir(folder)]
    prepare(creation.create(enclosure, [*options, *programs], "localhost/empty", scratch))
    enclosure.podman("start", creation.NAME)
    if status := creation.exit_status(enclosure):
        raise OSError(f"a test container ended with exit status {status}")


def remove_folder(folder: str) -> None:
    for _ in range(REMOVALS_MAX):
        done = subprocess.run(["rm", "-rf", "--", folder], capture_output=True, check=False)
        if not done.returncode:
            return
    raise OSError(error_in(done.stderr))


_JOBS: Final[dict[str, Callable[..., None]]] = {
    "run": _run,
    "pull": _pull,
    "trial": _trial,
    "remove": lambda users, scratch: None,
}


def main(parent: str, job: str, scratch: str, *arguments: str) -> None:
    """Every job ends with the removal of `scratch`."""
    try:
        users = new_users()
        die_with(int(parent))
        try:
            _JOBS[job](users, scratch, *arguments)
        finally:
            remove_folder(scratch)
    except OSError as error:
        sys.exit(str(error))
