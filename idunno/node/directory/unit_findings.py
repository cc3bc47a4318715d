"""The check `service` of `idunno doctor`: whether a node's systemd unit can start, and stays up."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from idunno.base.installing.units import python_of, units_of, user_name, usual_folder
from idunno.base.os_errors import reason
from idunno.features.doctor.api import Finding
from idunno.node.system.lingering import lingering_command, lingers
from idunno.node.system.selinux import denied_to_systemd, relabel_command


def unit_findings(directory: Path, node: str) -> list[Finding]:
    """What is wrong with the units of the node in `directory`. Having none is no fault."""
    try:
        return [*_of_system_units(directory, node), *_of_user_units(directory, node)]
    except OSError as error:
        text = f"its systemd unit was not checked: {reason(error)}"
        return [Finding("service", "warning", text, "see `idunno docs nodes` for what a unit needs", node)]


def _of_system_units(directory: Path, node: str) -> Iterator[Finding]:
    for unit in units_of(directory, usual_folder(system=True)):
        if (python := python_of(unit)) and (denied := denied_to_systemd(python)):
            text = f"{unit.name} cannot start, because SELinux does not let systemd run {python}"
            yield Finding("service", "problem", text, f"run `{relabel_command(denied)}` on its machine", node)


def _of_user_units(directory: Path, node: str) -> Iterator[Finding]:
    folder, user = usual_folder(system=False), user_name(os.geteuid())
    # A node without a home, as in a container, may not even look there.
    if os.access(folder, os.R_OK) and units_of(directory, folder) and not lingers(user):
        text = f"its user unit stops when {user} logs out, and does not start at boot"
        yield Finding("service", "warning", text, f"run `{lingering_command(user)}` on its machine", node)
