"""The namespaces in which Podman runs. All in them ends with the process that has made them."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple, Self

from idunno.sandbox import namespaces
from idunno.sandbox.cards.plan import CDI_FILE, CardPlan
from idunno.sandbox.child import reaper, system_calls
from idunno.sandbox.child.confine import install_filter
from idunno.sandbox.containers import configuration
from idunno.sandbox.containers.users import WAIT, Users, await_pid

HOME: Final = "/run/idunno"
"""Podman's home in the enclosure. It is in memory, except for the folders mounted below it."""
IMAGES: Final = f"{HOME}/images"
VOLUME: Final = f"{HOME}/volume"
CACHES: Final = f"{HOME}/caches"
TEMPORARY: Final = f"{HOME}/tmp"
_HIDDEN: Final = ("/run/", "/dev/shm/")
_TMPFS: Final = "size=64m,mode=755"
_NAMESPACES: Final = {"user": "user", "mount": "mnt", "net": "net", "ipc": "ipc", "pid": "pid_for_children"}
_ROOTLESS: Final = {
    "_CONTAINERS_USERNS_CONFIGURED": "done",
    "_CONTAINERS_ROOTLESS_UID": "65534",
    "_CONTAINERS_ROOTLESS_GID": "65534",
}
"""As `podman unshare` sets them. Podman then creates no user namespace, and needs no cgroups."""


class Mount(NamedTuple):
    """A folder of the node in the enclosure. A writable one is created, and belongs to its root."""

    source: str
    target: str
    is_writable: bool = False
    lock: int | None = None  # of a volume or cache, which exists and keeps its owner


class Enclosure:
    """New mount, PID, IPC and network namespaces of these users. Create it before any thread. It
    also restricts the system calls of this process, which Podman inherits. Raises OSError."""

    def __init__(
        self, users: Users, mounts: Sequence[Mount], storage: configuration.Storage, cards: CardPlan | None = None
    ) -> None:
        self.users, self.cards = users, cards
        self._variables = configuration.variables(HOME) | _ROOTLESS | {"TMPDIR": TEMPORARY}
        os.umask(0o022)
        install_filter(system_calls.container_program(os.uname().machine, has_gpu=cards is not None))
        for mount in mounts:
            if mount.is_writable and mount.lock is None:
                os.makedirs(os.path.dirname(mount.source), 0o700, exist_ok=True)
                os.makedirs(mount.source, 0o700, exist_ok=True)
                os.chown(mount.source, users.root_id, users.root_id)
        # Process 1 closes its files before the others have ended, but `unshare` outlasts them all.
        # In a group of its own, it is not killed with the runner, and ends with its input.
        locks = [mount.lock for mount in mounts if mount.lock is not None]
        if cards is not None:
            locks += cards.held
            hidden = [path for path in cards.sources if path.startswith(_HIDDEN)]  # they keep their owners
            mounts = [*mounts, *(Mount(path, path, is_writable=True) for path in hidden)]
        self._process = subprocess.Popen(
            ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--net", "--ipc", *WAIT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=self._variables,
            pass_fds=locks,
            process_group=0 if locks else None,
            preexec_fn=lambda: _prepare(users, mounts, storage),
        )
        await_pid(self._process)
        if cards is not None:
            self.write(CDI_FILE, cards.cdi_text)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        """Returns when all its processes have ended."""
        self._process.communicate()

    def path(self, inside: str) -> Path:
        """Where this process finds a file of the enclosure."""
        return Path(f"/proc/{self._process.pid}/root{inside}")

    def write(self, inside: str, text: str) -> None:
        """Create a file that belongs to the enclosure's root."""
        with self.path(inside).open("x", encoding="utf-8") as file:
            file.write(text)
            os.fchown(file.fileno(), self.users.root_id, self.users.root_id)

    def namespace(self, kind: str) -> str:
        return f"/proc/{self._process.pid}/ns/{_NAMESPACES[kind]}"

    def podman(self, *arguments: str, given: bytes = b"") -> str:
        """Run Podman with this input, and return its output. Raises OSError."""
        done = subprocess.run(
            self._command(arguments), input=given, capture_output=True, env=self._variables, check=False
        )
        if done.returncode:
            raise OSError(f"podman {arguments[0]}: {configuration.error_in(done.stderr)}")
        return done.stdout.decode(errors="replace")

    def begin_podman(self, *arguments: str, output: int) -> subprocess.Popen[bytes]:
        command = self._command(arguments)
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=self._variables)

    def begin_detached(self, *arguments: str, pid_file: str, streams: Sequence[int]) -> subprocess.Popen[bytes]:
        """Run a command of an OCI runtime with these standard streams. The returned process ends
        with the one that the runtime leaves, and with its status."""
        runtime = ["nsenter", *self._entered(but="pid"), *arguments]
        command = [sys.executable, "-I", "-S", reaper.__file__, str(self.path(pid_file)), *runtime]
        variables = self._variables | {"LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
        stdin, stdout, stderr = streams

        def begin() -> subprocess.Popen[bytes]:
            # In a group of its own, it is not killed with the runner, but with the enclosure.
            return subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, env=variables, process_group=0)

        with open(self.namespace("pid"), "rb") as namespace:
            return namespaces.within(namespace.fileno(), begin)

    def _command(self, arguments: Sequence[str]) -> list[str]:
        return ["nsenter", *self._entered(), "podman", "--log-level=error", *arguments]

    def _entered(self, but: str = "") -> list[str]:
        return [f"--{kind}={self.namespace(kind)}" for kind in _NAMESPACES if kind != but]


def _prepare(users: Users, mounts: Sequence[Mount], storage: configuration.Storage) -> None:
    """Runs in the new process, before its program."""
    try:
        _mount(users.root_id, mounts, storage)
        namespaces.enter(users.descriptor)
        # A container could otherwise mount file systems, and reach much more of the kernel.
        Path("/proc/sys/user/max_user_namespaces").write_text("0")
        os.chdir("/")
        os.setgroups([])
        os.setgid(0)
        os.setuid(0)
    except OSError as error:  # subprocess would drop its text
        os.write(2, str(error).encode())
        os._exit(1)


def _mount(root_id: int, mounts: Sequence[Mount], storage: configuration.Storage) -> None:
    namespaces.create(namespaces.MOUNTS)
    namespaces.keep_mounts_private()
    sources = [os.open(mount.source, os.O_PATH) for mount in mounts]  # the next mounts may hide them
    for folder in _HIDDEN:
        namespaces.mount_tmpfs(folder, f"{_TMPFS},uid={root_id},gid={root_id}")
    for folder in (TEMPORARY, os.path.dirname(CDI_FILE)):
        os.makedirs(folder)
    for source, mount in zip(sources, mounts, strict=True):
        if os.path.isdir(f"/proc/self/fd/{source}"):
            os.makedirs(mount.target, exist_ok=True)
        else:  # such as a driver's socket
            os.makedirs(os.path.dirname(mount.target), exist_ok=True)
            Path(mount.target).touch()
    configuration.write(Path(HOME), HOME, storage)
    for path in Path("/run").rglob("*"):
        os.chown(path, root_id, root_id)
    for source, mount in zip(sources, mounts, strict=True):
        namespaces.bind(f"/proc/self/fd/{source}", mount.target, is_writable=mount.is_writable)
    for store in storage.read_only:
        _hide_locks(Path(store))


def _hide_locks(store: Path) -> None:
    """The load of another image holds them while it unpacks a layer, which can take minutes. A
    reader needs none: the lists are replaced atomically, and an image in use is never removed."""
    for lock in store.glob("overlay-*/*.lock"):
        copy = shutil.copyfile(lock, f"{HOME}/{lock.name}")
        namespaces.bind(copy, str(lock), is_writable=False)
