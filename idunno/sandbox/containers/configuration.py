"""Podman's configuration. It replaces the machine's, which may add mounts, devices or variables."""

from __future__ import annotations

import json
import os
import re
import shutil
from pathlib import Path
from typing import Final, NamedTuple

SYSTEM_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ERROR_CHARACTERS_MAX: Final = 600
_CONTAINERS: Final = """\
[containers]
default_capabilities = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE", "SETGID", "SETPCAP", "SETUID"]
default_sysctls = []
keyring = false
label = false
pids_limit = 0
[network]
network_config_dir = "{home}/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
hooks_dir = ["{home}/hooks"]
lock_type = "file"
runtime = "{runtime}"
static_dir = "{home}/database"
"""
_STORAGE: Final = """\
[storage]
driver = "{driver}"
graphroot = "{root}"
rootless_storage_path = "{root}"
runroot = "{home}/run"
[storage.options]
additionalimagestores = {read_only}
[storage.options.overlay]
ignore_chown_errors = "true"  # root gets a file whose owner is beyond the subordinate ids
"""
_POLICY: Final = '{"default": [{"type": "insecureAcceptAnything"}]}'
"""Images come only from the cluster's store, and have no signatures there."""
_RUNTIME_ERROR: Final = re.compile(r"runc create failed: (?:unable to start container process: )?(.+)")
_MOUNT_DETAILS: Final = re.compile(r' to \S+, mount_data="[^"]*"')


class Storage(NamedTuple):
    """Where Podman keeps layers."""

    root: str
    read_only: tuple[str, ...] = ()
    driver: str = "overlay"


def write(folder: Path, home: str, storage: Storage) -> None:
    """Fill the folder that Podman sees as `home`."""
    runtime = "runc" if find_program("runc") else "crun"  # crun refuses hybrid cgroups
    files = {
        "containers.conf": _CONTAINERS.format(home=home, runtime=runtime),
        "storage.conf": _STORAGE.format(
            home=home, driver=storage.driver, root=storage.root, read_only=json.dumps(storage.read_only)
        ),
        "policy.json": _POLICY,
        "mounts.conf": "",
        "registries.conf": "",
    }
    (folder / "hooks").mkdir()
    (folder / ".config/containers/registries.d").mkdir(parents=True)  # or the machine's signature servers count
    for name, text in files.items():
        (folder / ".config/containers" / name).write_text(text)


def variables(home: str) -> dict[str, str]:
    return {
        "PATH": search_path(),
        "HOME": home,
        "XDG_RUNTIME_DIR": home,
        "CONTAINERS_CONF": f"{home}/.config/containers/containers.conf",
        "CONTAINERS_STORAGE_CONF": f"{home}/.config/containers/storage.conf",
    }


def search_path() -> str:
    return f"{os.environ.get('PATH') or SYSTEM_PATH}:{SYSTEM_PATH}"


def find_program(name: str) -> str | None:
    return shutil.which(name, path=search_path())


def error_in(output: bytes) -> str:
    """The cause of a failure, without the progress and warnings before it."""
    text = _MOUNT_DETAILS.sub("", output.decode(errors="replace"))
    of_runtime = _RUNTIME_ERROR.search(text)  # Podman then only says that it got no response
    cause = of_runtime[1] if of_runtime else text.rpartition("Error: ")[2]
    return " ".join(cause.split())[-ERROR_CHARACTERS_MAX:] or "it was ended"
