# Writes and removes the systemd units that start nodes at
# boot, and again when they have died.
#
# Rule 1: this code only writes files. The user tells systemd to read them.
# Rule 2: a node runs as the owner of its directory, never as whoever installs the unit.
# Rule 3: a file that this code did not write for the same directory is never replaced or removed.
from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.base.ids import check_label
from idunno.base.installing.units import head, is_for, sudo_prefix, units_of, user_name, usual_folder
from idunno.base.os_errors import exists
from idunno.node.admin.up_directory import existing_nodes
from idunno.node.directory.config import load_config
from idunno.node.directory.holder import EXIT_AS_CLONE, find_holder
from idunno.node.directory.identity import load_identity
from idunno.node.members.self_fencing import LEFT_PATH
from idunno.node.system.disk import replace_file
from idunno.node.system.python import check_python

LATE_S: Final = 5
"""systemd kills a node that takes this much longer to stop than its settings allow."""

UNIT: Final = """\
{head}
[Unit]
Description=idunno node {name}
Wants=network-online.target
After=network-online.target
RequiresMountsFor="{directory}"
# A node that has left its cluster does not start again.
ConditionPathExists=!{directory}/{left}
StartLimitIntervalSec=0

[Service]
{user}ExecStart="{python}" -P -m idunno.node --dir "{argument}"
Restart=on-failure
RestartSec=2
RestartPreventExitStatus={clone}
# Only the node gets SIGTERM: it needs its gateway and its models to finish the requests under way.
KillMode=mixed
TimeoutStopSec={stop_s}
# A model that takes too much memory dies alone. systemd before 243 does not know this line, and needs none.
OOMPolicy=continue
LimitNOFILE=65536
{capabilities}
[Install]
WantedBy={target}
"""
CAPABILITIES: Final = """\
# For the ports of `idunno domain`. NoNewPrivileges or a bounding set would break newuidmap, and so containers.
AmbientCapabilities=CAP_NET_BIND_SERVICE
"""


class Unit(msgspec.Struct, frozen=True):
    node: str
    unit: str
    file: str
    running: bool
    """Whether the node runs now. One that was started by hand must be stopped first."""


def find_python(python: str | None) -> Path:
    """The program of a unit. Links stay, because Python finds its environment by them.

    Raises InvalidArgument.
    """
    program = sys.executable if python is None else shutil.which(python)
    if program is None:
        raise InvalidArgument(f"{python} is not a program: give bin/python of an environment that has idunno")
    return Path(os.path.abspath(program))


def install(
    directory: Path, folder: Path, *, system: bool, name: str | None = None, python: str | None = None
) -> list[Unit]:
    """Write and enable a unit for the node of `directory`, or for each of a directory of `up`.

    Raises InvalidArgument, Conflict, Incompatible, PermissionDenied, OSError.
    """
    if python is None:
        check_python()
    program = str(find_python(python))
    chosen = name and f"{check_label('unit', name.removesuffix('.service'))}.service"
    units = _units(directory, folder, chosen, system=system)
    texts = {node: unit_text(node, unit.node, program, system=system) for node, unit in units.items()}
    wanted = folder / f"{_target(system=system)}.wants"
    try:
        wanted.mkdir(parents=True, exist_ok=True)
        for node, unit in units.items():
            replace_file(unit.file, texts[node].encode(), 0o644)
            (wanted / unit.unit).unlink(missing_ok=True)
            (wanted / unit.unit).symlink_to(Path("..") / unit.unit)
    except PermissionError:
        raise PermissionDenied(f"you may not write to {folder}: use sudo, or --user, or another --units") from None
    return list(units.values())


def uninstall(directory: Path, folder: Path, *, system: bool) -> list[Unit]:
    """Remove what `install` wrote. Returns the units that were there."""
    found = [unit for unit in _units(directory, folder, system=system).values() if exists(Path(unit.file))]
    for unit in found:
        (folder / f"{_target(system=system)}.wants" / unit.unit).unlink(missing_ok=True)
        Path(unit.file).unlink()
    return found


def unit_text(node: Path, name: str, python: str, *, system: bool) -> str:
    """Raises InvalidArgument for a path that a unit cannot name."""
    return UNIT.format(
        head=head(node),
        name=name,
        directory=_escaped(str(node)),
        # The prefix ":" would leave $ alone, but the systemd 239 of RHEL 8 rejects it.
        argument=_escaped(str(node)).replace("$", "$$"),
        left=LEFT_PATH,
        clone=EXIT_AS_CLONE,
        stop_s=load_config(node).stop_s + LATE_S,
        user=f"User={user_name(node.stat().st_uid)}\n" if system else "",
        capabilities=CAPABILITIES if system else "",
        python=_program(python),
        target=_target(system=system),
    )


def _units(directory: Path, folder: Path, chosen: str | None = None, *, system: bool) -> dict[Path, Unit]:
    """A node keeps the unit that it has, because two would compete for its directory."""
    units, nodes = {}, existing_nodes(directory) or [directory]
    if chosen and len(nodes) > 1:
        raise InvalidArgument(f"{directory} has {len(nodes)} nodes: with --name, give the directory of one of them")
    for node in nodes:
        name = load_config(node).name
        own = [file.name for file in units_of(node, folder)]
        if chosen and own and chosen not in own:
            uninstall = _uninstall_command(node, folder, system=system)
            raise Conflict(f"{node} already has the unit {own[0]}: stop it, and run `{uninstall}` first")
        # Two clusters of `up` have nodes of the same names, so the id is part of the unit's name.
        usual = f"idunno-{name}-{load_identity(node).node[:6]}.service"
        file = folder / (chosen or (own[0] if own and usual not in own else usual))
        if exists(file) and not is_for(node, file):
            raise Conflict(f"{file} was not written by `idunno service install` for {node}: move it away first")
        units[node] = Unit(name, file.name, str(file), running=find_holder(node) is not None)
    return units


def _uninstall_command(node: Path, folder: Path, *, system: bool) -> str:
    words = ["service", "uninstall", "--system" if system else "--user", "--dir", str(node)]
    if folder != usual_folder(system=system):
        words += ["--units", str(folder)]
    sudo = sudo_prefix(system=system)
    program = [sys.executable, "-P", "-m", "idunno"] if sudo else ["idunno"]  # sudo has its own PATH
    return sudo + shlex.join([*program, *words])


def _target(*, system: bool) -> str:
    return "multi-user.target" if system else "default.target"


def _program(path: str) -> str:
    """systemd runs the path as it is written, but expands variables in the copy that it passes as
    the first argument, by which Python finds its environment."""
    if "${" in path or "$$" in path:
        raise InvalidArgument(f"a systemd unit cannot run {path!r}: install idunno in a path without $")
    return _escaped(path)


def _escaped(path: str) -> str:
    """Settings differ in how they read quotes and backslashes, so those are refused."""
    if not path.isprintable() or any(letter in path for letter in "\"'\\"):
        raise InvalidArgument(
            f"a systemd unit cannot contain {path!r}: use a path without quotes, \\ and control characters"
        )
    return path.replace("%", "%%")
