"""The check `service` of `idunno doctor`: whether a node's unit can start, stay up and stop."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

from idunno.base.installing.units import python_of, stop_timeout_of, units_of, user_name, usual_folder
from idunno.base.os_errors import reason
from idunno.features.doctor.api import Finding
from idunno.node.system.lingering import lingering_command, lingers
from idunno.node.system.selinux import denied_to_systemd, relabel_command


def unit_findings(directory: Path, node: str, stop_s: int = 0) -> list[Finding]:
    """What is wrong with the units of the node in `directory`. Having none is no fault.

    `stop_s`: the longest that its stop takes.
    """
    try:
        return [
            *_of_system_units(directory, node),
            *_of_user_units(directory, node),
            *_of_stop_timeouts(directory, node, stop_s),
        ]
    except OSError as error:
        text = f"its systemd unit was not checked: {reason(error)}"
        return [Finding("service", "warning", text, "see `idunno docs nodes` for what a unit needs", node)]


def _of_system_units(directory: Path, node: str) -> Iterator[Finding]:
    for unit in units_of(directory, usual_folder(system=True)):
        if (python := python_of(unit)) and (denied := denied_to_systemd(python)):
            text = f"{unit.name} cannot start, because SELinux does not let systemd run {python}"
            yield Finding("service", "problem", text, f"run `{relabel_command(denied)}` on its machine", node)


def _of_stop_timeouts(directory: Path, node: str, stop_s: int) -> Iterator[Finding]:
    for scope, sudo in (("--system", "sudo "), ("--user", "")):
        folder = usual_folder(system=scope == "--system")
        for unit in units_of(directory, folder) if os.access(folder, os.R_OK) else ():
            if (timeout_s := stop_timeout_of(unit)) and timeout_s < stop_s:
                text = f"{unit.name} kills the node and its apps after {timeout_s} s, but a stop may take {stop_s} s"
                program = [str(python_of(unit) or sys.executable), "-P", "-m", "idunno"]
                install = shlex.join([*program, "service", "install", scope, "--dir", str(directory)])
                remedy = f"run `{sudo}{install}` and `{sudo}systemctl {scope} daemon-reload` on its machine"
                yield Finding(
                    "service", "warning", text, f"{remedy}, and keep no lower TimeoutStopSec in a drop-in", node
                )


def _of_user_units(directory: Path, node: str) -> Iterator[Finding]:
    folder, user = usual_folder(system=False), user_name(os.geteuid())
    # A node without a home, as in a container, may not even look there.
    if os.access(folder, os.R_OK) and units_of(directory, folder) and not lingers(user):
        text = f"its user unit stops when {user} logs out, and does not start at boot"
        yield Finding("service", "warning", text, f"run `{lingering_command(user)}` on its machine", node)
