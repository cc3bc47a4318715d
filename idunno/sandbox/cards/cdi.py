# Reads from NVIDIA's CDI file what a container needs for some cards.
#
# Rule 1: the file is read at each start, because its paths change with the driver.
# Rule 2: what a container cannot be given is an error, since libraries would silently use the CPU.
#         Only the files for displays are left out then, since CUDA needs none.
# Rule 3: a card is found by its device file. Names depend on the toolkit's options, and an index or
#         a UUID may belong to another device file after a reboot.
# Rule 4: a container gets the device files of its cards even if the CDI file omits them. NVIDIA's
#         service may write that file at a boot, before the first use of CUDA creates some.
from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
import yaml

from idunno.base.text import one_line
from idunno.models.hosted.devices import Gpu, missing_file
from idunno.sandbox.cards.plan import CardPlan

FOLDERS: Final = ("/var/run/cdi", "/etc/cdi")
"""The first wins, as in the CDI specification. NVIDIA's service renews the file there."""
KIND: Final = "nvidia.com/gpu"
_CARD_FILE: Final = re.compile(r"/dev/nvidia[0-9]+")
_DISPLAYS: Final = ("/dev/dri/", "/dev/nvidia-modeset")
_FOR_ALL: Final = stat.S_IROTH | stat.S_IWOTH
_LOADER: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


class _Entry(msgspec.Struct, rename="camel", omit_defaults=True, forbid_unknown_fields=True):
    """A field that is not listed, such as `netDevices`, is refused."""


class _Node(msgspec.Struct, rename="camel"):
    """The file is bound into the container, so it keeps its own numbers, mode and owner."""

    path: str
    host_path: str = ""


class _Mount(_Entry):
    host_path: str
    container_path: str
    options: list[str] = []
    type: str = ""


class _Hook(_Entry):
    hook_name: str
    path: str
    args: list[str] = []
    env: list[str] = []
    timeout: int | None = None


class _Edits(_Entry):
    env: list[str] = []
    device_nodes: list[_Node] = []
    hooks: list[_Hook] = []
    mounts: list[_Mount] = []
    additional_gids: list[int] = []  # an enclosure has no group of the machine: see `_why_closed`


class _Device(msgspec.Struct, rename="camel"):
    container_edits: _Edits


class _File(msgspec.Struct, rename="camel"):
    devices: list[_Device]
    container_edits: _Edits = msgspec.field(default_factory=_Edits)


def plan_for(gpus: Sequence[Gpu]) -> CardPlan:
    """It blocks. Raises OSError, with the fix."""
    files = list(map(_card_file, gpus))
    path, found = _find()
    parts = [found.container_edits, *(_edits_of(file, path, found) for file in files)]
    hooks = [hook for part in parts for hook in part.hooks]
    mounts = [mount for part in parts for mount in part.mounts]
    for needed in (*(hook.path for hook in hooks), *(mount.host_path for mount in mounts)):
        if needed.startswith("/") and not os.path.exists(needed):
            raise OSError(_stale(path, needed))
    nodes = dict.fromkeys((*_usable_nodes(parts, path), *_own_files(gpus)))
    edits = {
        "env": [variable for part in parts for variable in part.env],
        "deviceNodes": [{"path": node} for node in nodes],
        "hooks": msgspec.to_builtins(hooks),
        "mounts": msgspec.to_builtins(mounts),
    }
    return CardPlan(edits, files)


def _card_file(gpu: Gpu) -> str:
    if file := next(filter(_CARD_FILE.fullmatch, gpu.files), ""):
        return file
    raise OSError(f'a container can use {gpu.device.name} only through CUDA: set gpus = "cuda" in node.toml')


def _find() -> tuple[Path, _File]:
    """Another vendor's file may be unreadable, so that counts only if NVIDIA's is not found."""
    problem = f"no file in {' or '.join(FOLDERS)} describes {KIND}: install NVIDIA's container toolkit, and"
    for path in (path for folder in FOLDERS for path in sorted(Path(folder).glob("*"))):
        try:
            content = _parsed(path)
        except (OSError, yaml.YAMLError) as error:
            problem = f"{path} cannot be read ({one_line(str(error))}): let all users read it, or"
            continue
        if isinstance(content, dict) and content.get("kind") == KIND:
            try:
                return path, msgspec.convert(content, _File)
            except msgspec.ValidationError as error:
                raise OSError(f"{path} has an entry that idunno cannot apply ({error}): {_renew(path)}") from None
    raise OSError(f"{problem} {_renew(Path(FOLDERS[0], 'nvidia.yaml'))}")


def _parsed(path: Path) -> Any:
    return yaml.load(path.read_bytes(), _LOADER) if path.suffix in (".yaml", ".json") else None


def _edits_of(file: str, path: Path, found: _File) -> _Edits:
    for device in found.devices:
        nodes = (*found.container_edits.device_nodes, *device.container_edits.device_nodes)
        if {node.path for node in nodes if _CARD_FILE.fullmatch(node.path)} == {file}:
            return device.container_edits
    raise OSError(f"{path} has no device with only the card {file}: {_renew(path)}")


def _usable_nodes(parts: Sequence[_Edits], path: Path) -> Iterator[str]:
    for node in (node for part in parts for node in part.device_nodes):
        if not (why := _why_unusable(node, path)):
            yield node.path
        elif not node.path.startswith(_DISPLAYS):
            raise OSError(why)


def _own_files(gpus: Sequence[Gpu]) -> Iterator[str]:
    for file in (file for gpu in gpus for file in gpu.files):
        if why := _why_closed(file) if os.path.exists(file) else missing_file(file):
            raise OSError(why)
        yield file


def _why_unusable(node: _Node, path: Path) -> str:
    if node.host_path not in ("", node.path):
        return f"{path} takes {node.path} from {node.host_path}, which is not supported: {_renew(path)}"
    if not os.path.exists(node.path):
        return _stale(path, node.path)
    return _why_closed(node.path)


def _why_closed(file: str) -> str:
    if os.stat(file).st_mode & _FOR_ALL != _FOR_ALL:
        return (
            f"a container cannot open {file}, since it has no user or group of this machine: run "
            f"`sudo chmod a+rw {file}`, and remove NVreg_DeviceFileMode from /etc/modprobe.d"
        )
    return ""


def _stale(path: Path, missing: str) -> str:
    return f"{path} is out of date, since {missing} does not exist: {_renew(path)}"


def _renew(path: Path) -> str:
    return f"run `sudo nvidia-ctk cdi generate --output={path}`"
