# `idunno service`: systemd units for the nodes of this machine.
from __future__ import annotations

import os
from pathlib import Path

import click

from idunno.cli.commands.local_nodes import local_directory
from idunno.cli.common.options import LOCAL, TEXT, Section, group, together
from idunno.cli.common.places import dir_option, full_path
from idunno.cli.common.running import note, result

_options = together(
    dir_option("The directory of a node, or of a cluster from `idunno up`. [default: WHERE]"),
    click.option(
        "--system/--user", default=None, help="Use a system unit, or a user unit. [default: --system for root]"
    ),
    click.option(
        "--units", type=LOCAL, metavar="FOLDER", help="The folder for the unit files. [default: systemd's own]"
    ),
)


def _place(system: bool | None, units: str | None) -> tuple[bool, Path, str]:
    """Whether the units are the system's, their folder, and the command that manages them."""
    from idunno.node.admin.systemd_units import usual_folder

    system = os.geteuid() == 0 if system is None else system
    folder = usual_folder(system=system) if units is None else full_path(units)
    return system, folder, "systemctl" if system else "systemctl --user"


@group(
    "service",
    section=Section.CLUSTER,
    brief="start a node at boot",
    example="idunno service install --dir /var/lib/idunno",
)
def service() -> None:
    """Manage systemd units that start a node at boot and restart it after a crash.

    This does not serve a model or web app: use `idunno deploy`.
    """


@service.command("install", example="idunno service install --dir /var/lib/idunno")
@_options
@click.option("--name", type=TEXT, metavar="NAME", help="The unit's name. [default: as it is, or idunno-NODE-ID]")
@click.option("--python", type=LOCAL, metavar="FILE", help="The Python whose idunno runs the node. [default: this one]")
def install(
    directory: str | None, system: bool | None, units: str | None, name: str | None, python: str | None
) -> None:
    """Write and enable a systemd unit for the node of DIR."""
    from idunno.node.admin import systemd_units

    system, folder, systemctl = _place(system, units)
    written = systemd_units.install(local_directory(directory), folder, system=system, name=name, python=python)
    start = f"{systemctl} daemon-reload && {systemctl} start {' '.join(unit.unit for unit in written)}"

    def show() -> None:
        for unit in written:
            click.echo(unit.file)
        if running := [unit.node for unit in written if unit.running]:
            note(f"running now: {', '.join(running)}; first stop what was started by hand or by `idunno up`")
        if folder != (usual := systemd_units.usual_folder(system=system)):
            note(f"systemd looks for units in {usual}: copy the contents of {folder} there")
        note(f"to start now: `{start}`")
        if not system:
            note("to start at boot, and not only at your login: `loginctl enable-linger`")

    result({"units": written, "system": system, "start": start}, show)


@service.command("uninstall", example="idunno service uninstall --dir /var/lib/idunno")
@_options
def uninstall(directory: str | None, system: bool | None, units: str | None) -> None:
    """Remove the unit of the node of DIR. The node and its data stay."""
    from idunno.node.admin import systemd_units

    system, folder, systemctl = _place(system, units)
    removed = systemd_units.uninstall(local_directory(directory), folder, system=system)

    def show() -> None:
        for unit in removed:
            click.echo(unit.file)
        names = " ".join(unit.unit for unit in removed)
        note(f"to stop now: `{systemctl} stop {names}`" if removed else f"there is no such unit in {folder}")

    result({"units": removed, "system": system}, show)


COMMANDS = [service]
