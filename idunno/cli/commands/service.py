# `idunno service`: systemd units for the nodes of this machine.
from __future__ import annotations

import os
from pathlib import Path

import click

from idunno.base.errors import PermissionDenied
from idunno.base.os_errors import reason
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
    from idunno.base.installing.units import usual_folder

    system = os.geteuid() == 0 if system is None else system
    folder = usual_folder(system=system) if units is None else full_path(units)
    return system, folder, "systemctl" if system else "systemctl --user"


def _check_selinux(python: Path) -> None:
    """Refuse a system unit that systemd could not start. Raises PermissionDenied."""
    from idunno.node.system.selinux import denied_to_systemd, relabel_command

    try:
        denied = denied_to_systemd(python)
    except OSError as error:
        note(f"warning: SELinux could not be asked whether systemd may run {python}: {reason(error)}")
        return
    if denied:
        raise PermissionDenied(
            f"the unit could not start, because SELinux does not let systemd run {python}: "
            f"run `{relabel_command(denied)}`, and then this command again; or install idunno and its Python below /opt"
        )


def _keep_after_logout(*, may_enable: bool) -> None:
    """Enable lingering, or say how. This is also said with --json, since the node would stop."""
    from idunno.base.installing.units import user_name
    from idunno.node.system.lingering import enable_lingering, lingering_command

    user = user_name(os.geteuid())
    step = f"run `{lingering_command(user)}`"
    if not may_enable:
        note(f"to keep the node running after you log out, and start it at boot, {step}")
    elif why := enable_lingering(user):
        note(f"warning: the node will stop when you log out, and not start at boot ({why}): {step}")
    else:
        note(f"lingering is enabled for {user}, so the node starts at boot, and keeps running after you log out")


def _start_command(systemctl: str, names: list[str]) -> str:
    return f"{systemctl} daemon-reload && {systemctl} start {' '.join(names)}"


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
    """Write and enable a systemd unit for the node of DIR.

    For a user unit, this enables lingering, so that the node keeps running after you log out.
    """
    from idunno.base.installing.units import sudo_prefix, usual_folder
    from idunno.node.admin import systemd_units

    system, folder, systemctl = _place(system, units)
    nodes, usual = local_directory(directory), usual_folder(system=system)
    is_in_effect = folder == usual  # units in another folder may be meant for another machine
    if system and is_in_effect:
        _check_selinux(systemd_units.find_python(python))
    written = systemd_units.install(nodes, folder, system=system, name=name, python=python)
    if not system:
        _keep_after_logout(may_enable=is_in_effect)
    names = [unit.unit for unit in written]

    def show() -> None:
        for unit in written:
            click.echo(unit.file)
        if running := [unit.node for unit in written if unit.running]:
            note(f"running now: {', '.join(running)}; first stop what was started by hand or by `idunno up`")
        if not is_in_effect:
            note(f"systemd looks for units in {usual}: copy the contents of {folder} there")
        note(f"to start now: `{_start_command(sudo_prefix(system=system) + systemctl, names)}`")

    result({"units": written, "system": system, "start": _start_command(systemctl, names)}, show)


@service.command("uninstall", example="idunno service uninstall --dir /var/lib/idunno")
@_options
def uninstall(directory: str | None, system: bool | None, units: str | None) -> None:
    """Remove the unit of the node of DIR. The node and its data stay."""
    from idunno.base.installing.units import sudo_prefix
    from idunno.node.admin import systemd_units

    system, folder, systemctl = _place(system, units)
    removed = systemd_units.uninstall(local_directory(directory), folder, system=system)

    def show() -> None:
        for unit in removed:
            click.echo(unit.file)
        names = " ".join(unit.unit for unit in removed)
        stop = f"{sudo_prefix(system=system)}{systemctl} stop {names}"
        note(f"to stop now: `{stop}`" if removed else f"there is no such unit in {folder}")

    result({"units": removed, "system": system}, show)


COMMANDS = [service]
