"""The enclosure of one container, and the options with which Podman runs it."""

from __future__ import annotations

import json
import resource
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from idunno.sandbox.child.container import KILLED
from idunno.sandbox.containers import network
from idunno.sandbox.containers.configuration import Storage
from idunno.sandbox.containers.enclosure import HOME, IMAGES, Enclosure, Mount
from idunno.sandbox.containers.layer_links import link_layers
from idunno.sandbox.containers.users import Users

NAME: Final = "app"
TASKS_MAX: Final = 4_096
"""The kernel's limit on processes and threads. The node acts earlier, with a better message."""
LINE_BYTES_MAX: Final = 60_000
"""Podman refuses longer lines in a file of variables."""
POLL_S: Final = 0.02
_MONITOR_PID: Final = f"{HOME}/conmon.pid"
_ROOT: Final = f"{HOME}/storage"
_OPTIONS: Final = (
    f"--name={NAME}",
    "--detach",
    "--log-driver=passthrough",
    f"--conmon-pidfile={_MONITOR_PID}",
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


def enclosure_for(users: Users, scratch: str, images: str = "") -> Enclosure:
    """Of all that Podman writes, only the container's layer is on the disk. Raises OSError."""
    layer = Mount(scratch, f"{_ROOT}/overlay", is_writable=True)
    if not images:
        return Enclosure(users, [layer], Storage(_ROOT))
    enclosure = Enclosure(users, [layer, Mount(images, IMAGES)], Storage(_ROOT, read_only=(IMAGES,)))
    link_layers(enclosure, _ROOT)
    return enclosure


def run_options(
    enclosure: Enclosure, variables: Mapping[str, str], command: Sequence[str], *, has_ports: bool
) -> list[str]:
    """The options of `podman run`. Writes the files that they name. Raises OSError."""
    tasks = resource.getrlimit(resource.RLIMIT_NPROC)[1]
    tasks = TASKS_MAX if tasks == resource.RLIM_INFINITY else min(tasks, TASKS_MAX)
    options = [*_OPTIONS, f"--ulimit=nproc={tasks}:{tasks}", *_variable_options(enclosure, variables)]
    for name, text in network.name_files(has_ports=has_ports).items():
        enclosure.write(f"{HOME}/{name}", text)
        options.append(f"--volume={HOME}/{name}:/etc/{name}")
    if command:
        options.append(f"--entrypoint={json.dumps(list(command))}")
    return options


def exit_status(enclosure: Enclosure) -> int:
    """Wait for the container's end. `podman wait` would hold 40 MB meanwhile, and release 4.3
    returns 20 s late. Raises OSError."""
    with suppress(FileNotFoundError):  # Podman has cleaned up already
        monitor = enclosure.path(f"/proc/{int(enclosure.path(_MONITOR_PID).read_text())}")
        while monitor.exists():
            time.sleep(POLL_S)
    state = json.loads(enclosure.podman("container", "inspect", "--format={{json .State}}", NAME))
    return KILLED if state["Running"] or state["ExitCode"] < 0 else int(state["ExitCode"])


def _variable_options(enclosure: Enclosure, variables: Mapping[str, str]) -> list[str]:
    """Every user could read values in Podman's arguments, and it would obey its own environment."""
    lines, options = [], [f"--env-file={HOME}/variables"]
    for number, (name, value) in enumerate(variables.items()):
        if not name.isidentifier():
            raise OSError(f"{name[:80]!r} cannot be the name of a variable")
        if value.isprintable() and len(value.encode()) < LINE_BYTES_MAX:
            lines.append(f"{name}={value}\n")
        else:
            enclosure.podman("secret", "create", f"value{number}", "-", given=value.encode())
            options.append(f"--secret=value{number},type=env,target={name}")
    enclosure.write(f"{HOME}/variables", "".join(lines))
    return options
