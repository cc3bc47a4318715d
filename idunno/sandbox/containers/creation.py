"""The enclosure of one container, and the options with which Podman runs it."""

from __future__ import annotations

import json
import os
import re
import resource
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from idunno.sandbox.caches.opened import OpenCaches
from idunno.sandbox.cards.plan import DEVICE_OPTION, CardPlan
from idunno.sandbox.child.container import KILLED
from idunno.sandbox.containers import network
from idunno.sandbox.containers.configuration import Storage, error_in
from idunno.sandbox.containers.enclosure import CACHES, HOME, IMAGES, VOLUME, Enclosure, Mount
from idunno.sandbox.containers.image_files import ImageFiles
from idunno.sandbox.containers.layer_links import link_layers
from idunno.sandbox.containers.users import Users
from idunno.sandbox.kept.layers import Layer
from idunno.sandbox.volumes.layout import VolumeMount

NAME: Final = "idunno-own-container"
TASKS_MAX: Final = 4_096
"""The kernel's limit on processes and threads, and as many more for each GPU. The node acts
earlier, with a better message."""
LINE_BYTES_MAX: Final = 60_000
"""Podman refuses longer lines in a file of variables."""
POLL_S: Final = 0.02
_MONITOR_PID: Final = f"{HOME}/conmon.pid"
_EMPTY: Final = f"{HOME}/empty"
_MOUNT: Final = f"{HOME}/mount"
_FIRST_PID: Final = f"{HOME}/first.pid"
_VARIABLE_NAME: Final = re.compile(r"[\w.-]+")
_UNMAPPED_USER: Final = re.compile(r"(setup user|set[ug]id|setgroups).*(invalid argument|unmapped)")
_ROOT: Final = f"{HOME}/storage"
SCRATCH: Final = f"{_ROOT}/overlay"
"""Where the enclosure has its folder on the disk."""
NEVER_STARTED: Final = ("--pull=never", "--network=none", "--image-volume=ignore", "--entrypoint=none")
"""The options for a container of which only the files are read."""
INIT: Final = ("/bin/sh", "-c", '(exec "$@"); exit', "init")
"""A shell reaps orphans while it waits. Podman's `--init` needs catatonit, which may be missing."""
_OPTIONS: Final = (
    f"--name={NAME}",
    "--log-driver=passthrough",
    f"--conmon-pidfile={_MONITOR_PID}",
    f"--pidfile={_FIRST_PID}",
    "--pull=never",
    "--network=ns:/proc/1/ns/net",  # the enclosure's
    f"--hostname={network.HOST_NAME}",
    "--no-hosts",
    "--http-proxy=false",
    "--security-opt=no-new-privileges",
    "--image-volume=ignore",
    "--no-healthcheck",
    "--systemd=false",
    "--oom-score-adj=1000",
    "--ulimit=core=0:0",  # a core file would have the secrets
)


class ImageSettings(NamedTuple):
    """What the supervisor needs of an image's configuration."""

    volumes: Sequence[str] = ()
    stop_signal: str = ""
    user: str = ""
    home: str = ""  # its own value of $HOME
    working_directory: str = "/"
    command: Sequence[str] = ()
    variable_names: Sequence[str] = ()
    layers: Sequence[str] = ()  # their folders in the enclosure, the topmost first

    def files(self, enclosure: Enclosure) -> ImageFiles:
        """It needs no mount, which would cost each start two runs of Podman."""
        return ImageFiles(*map(enclosure.path, self.layers or [_EMPTY]))


class OciContainer(NamedTuple):
    """A running container, as its OCI runtime knows it."""

    runtime: str  # the path of that program
    name: str
    process: dict[str, Any]  # the description of its first one


def enclosure_for(
    users: Users,
    scratch: str,
    images: str = "",
    volume: VolumeMount | None = None,
    cards: CardPlan | None = None,
    caches: OpenCaches | None = None,
) -> Enclosure:
    """Of all that Podman writes, only the container's layer is on the disk. Raises OSError."""
    layer = Mount(scratch, SCRATCH, is_writable=True)
    if not images:
        return Enclosure(users, [layer], Storage(_ROOT), cards)
    mounts = [layer, Mount(images, IMAGES)]
    if volume is not None:
        mounts.append(Mount(volume.files, VOLUME, is_writable=True, lock=volume.lock))
    if caches is not None:
        for name, lock in caches.locks.items():
            mounts.append(Mount(str(caches.files(name)), f"{CACHES}/{name}", is_writable=True, lock=lock))
    enclosure = Enclosure(users, mounts, Storage(_ROOT, read_only=(IMAGES,)), cards)
    link_layers(enclosure, _ROOT)
    return enclosure


def run_options(
    enclosure: Enclosure,
    variables: Mapping[str, str],
    command: Sequence[str],
    *,
    has_ports: bool,
    linked: Sequence[str] = (),
) -> list[str]:
    """The options of `podman create`. Writes the files that they name. Raises OSError."""
    tasks = TASKS_MAX * (1 + len(enclosure.cards.files if enclosure.cards else ()))
    if (own_limit := resource.getrlimit(resource.RLIMIT_NPROC)[1]) != resource.RLIM_INFINITY:
        tasks = min(tasks, own_limit)
    options = [*_OPTIONS, f"--ulimit=nproc={tasks}:{tasks}", *_variable_options(enclosure, variables)]
    for name, text in network.name_files(has_ports=has_ports, linked=linked).items():
        enclosure.write(f"{HOME}/{name}", text)
        options.append(f"--volume={HOME}/{name}:/etc/{name}")
    if os.path.isdir("/sys/fs/cgroup/memory"):  # with cgroups v1, it would get a tmpfs without a limit
        options.append("--security-opt=mask=/sys/fs/cgroup")
    if enclosure.cards is not None:
        options.append(DEVICE_OPTION)
    if command:
        options.append(f"--entrypoint={json.dumps(list(command))}")
    return options


def image_settings(enclosure: Enclosure, image: str) -> ImageSettings:
    parts = "--format=[{{json .Config}},{{json .GraphDriver.Data}}]"
    settings, folders = json.loads(enclosure.podman("image", "inspect", parts, "--", image))
    # Podman 4 puts the wrong store before the last two names.
    layers = ":".join((folders or {}).get(name, "") for name in ("UpperDir", "LowerDir")).split(":")
    homes = [one.removeprefix("HOME=") for one in settings.get("Env") or () if one.startswith("HOME=")]
    return ImageSettings(
        volumes=list(settings.get("Volumes") or ()),
        stop_signal=settings.get("StopSignal") or "",
        user=settings.get("User") or "",
        home=homes[-1] if homes else "",
        working_directory=settings.get("WorkingDir") or "/",
        command=[*(settings.get("Entrypoint") or ()), *(settings.get("Cmd") or ())],
        variable_names=[one.partition("=")[0] for one in settings.get("Env") or ()],
        layers=["/".join([IMAGES, "overlay", *one.split("/")[-2:]]) for one in layers if one],
    )


def layer_of(enclosure: Enclosure, image: ImageSettings, variables: Mapping[str, str], images: str) -> Layer:
    """The description of a container's layer. `images`: the node's store. Raises OSError."""
    files, root_id = image.files(enclosure), enclosure.users.root_id
    owner, listed_home = files.account(image.user)

    def in_layer(path: str) -> str:
        return str(files.resolved(path)).lstrip("/")

    return Layer(
        working=in_layer(image.working_directory),
        home=in_layer(variables.get("HOME") or image.home or listed_home or image.working_directory),
        in_container=True,
        lower=[os.path.realpath(images + folder.removeprefix(IMAGES)) for folder in image.layers],
        volumes=list(map(in_layer, image.volumes)),
        user=(root_id + owner.user, root_id + owner.group),
    )


def why_no_init(files: ImageFiles, variable_names: Sequence[str]) -> str:
    """Why INIT cannot start the image's command; "" if it can. Raises OSError."""
    for name in variable_names:
        if not (name.isascii() and name.isidentifier()):
            return f"{INIT[0]} would drop the variable {name[:80]}"
    return "" if files.find(INIT[0]).is_file() else f"the image has no {INIT[0]}"


def create(enclosure: Enclosure, options: Sequence[str], image: str, scratch: str) -> Path:
    """Create the container, and return the root of its layer. Raises OSError."""
    before = set(Path(scratch).glob("*/diff"))
    enclosure.podman("create", *options, "--", image)
    (root,) = set(Path(scratch).glob("*/diff")) - before
    return root


def cover(enclosure: Enclosure, root: Path, files: Path, sender: int) -> None:
    """Put the created container's layer and its volume on a mount of the sender. Raises OSError."""
    from idunno.sandbox.fuse import in_container  # few containers need it

    upper = in_container.Folder(root, "/".join([SCRATCH, *root.parts[-2:]]))
    in_container.cover(sender, enclosure.namespace("mount"), _MOUNT, upper, in_container.Folder(files, VOLUME))


def make_folders(enclosure: Enclosure, folders: Sequence[str]) -> None:
    """Add those that the created container lacks. They belong to its user. Raises OSError."""
    enclosure.path(_EMPTY).mkdir()
    os.chown(enclosure.path(_EMPTY), enclosure.users.root_id, enclosure.users.root_id)
    for folder in folders:
        _make_folder(enclosure, Path("/", folder))


def _make_folder(enclosure: Enclosure, folder: Path) -> None:
    """Podman resolves the image's links, but creates no parents."""
    copy = ("cp", f"{_EMPTY}/.", f"{NAME}:{folder}")
    try:
        enclosure.podman(*copy)
    except OSError:
        if not folder.parent.name:
            raise
        _make_folder(enclosure, folder.parent)
        enclosure.podman(*copy)


def why_not_started(output: bytes) -> str:
    error = error_in(output)
    if _UNMAPPED_USER.search(error):
        return f"its USER has an id that this node cannot map: use one below 65536 ({error})"
    return error


def first_process(enclosure: Enclosure) -> Path:
    """The folder in /proc of the started container's process 1."""
    return enclosure.path(f"/proc/{int(enclosure.path(_FIRST_PID).read_text())}")


def as_started(enclosure: Enclosure) -> OciContainer:
    """From the arguments of its monitor. Podman's search for a runtime differs from that in $PATH,
    and `podman info` is slow. Raises OSError."""
    words = os.fsdecode((_monitor(enclosure) / "cmdline").read_bytes()).split("\0")
    runtime, name, bundle = (words[words.index(option) + 1] for option in ("-r", "-c", "-b"))
    return OciContainer(runtime, name, json.loads(enclosure.path(f"{bundle}/config.json").read_bytes())["process"])


def _monitor(enclosure: Enclosure) -> Path:
    """The folder in /proc of the container's conmon."""
    return enclosure.path(f"/proc/{int(enclosure.path(_MONITOR_PID).read_text())}")


def exit_status(enclosure: Enclosure) -> int:
    """Wait for the container's end. `podman wait` would hold 40 MB meanwhile, and release 4.3
    returns 20 s late. Raises OSError."""
    with suppress(FileNotFoundError):  # Podman has cleaned up already
        monitor = _monitor(enclosure)
        while monitor.exists():
            time.sleep(POLL_S)
    state = json.loads(enclosure.podman("container", "inspect", "--format={{json .State}}", NAME))
    return KILLED if state["Running"] or state["ExitCode"] < 0 else int(state["ExitCode"])


def _variable_options(enclosure: Enclosure, variables: Mapping[str, str]) -> list[str]:
    """Every user could read values in Podman's arguments, and it would obey its own environment."""
    lines, options = [], [f"--env-file={HOME}/variables"]
    for number, (name, value) in enumerate(variables.items()):
        if not _VARIABLE_NAME.fullmatch(name):
            raise OSError(f"{name[:80]!r} cannot be the name of a variable")
        if value.isprintable() and len(value.encode()) < LINE_BYTES_MAX:
            lines.append(f"{name}={value}\n")
        else:
            enclosure.podman("secret", "create", f"value{number}", "-", given=value.encode())
            options.append(f"--secret=value{number},type=env,target={name}")
    enclosure.write(f"{HOME}/variables", "".join(lines))
    return options
