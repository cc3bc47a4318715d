"""The systemd units that `idunno service install` has written for a node's directory."""

from __future__ import annotations

import os
import pwd
import re
import shlex
from pathlib import Path
from typing import Final

SYSTEM_UNITS: Final = Path("/etc/systemd/system")


def usual_folder(*, system: bool) -> Path:
    """Where systemd looks for the units of the system, or of this user."""
    if system:
        return SYSTEM_UNITS
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")) / "systemd" / "user"


def units_of(node: Path, folder: Path) -> list[Path]:
    return [file for file in sorted(folder.glob("*.service")) if not file.is_symlink() and is_for(node, file)]


def is_for(node: Path, file: Path) -> bool:
    is_readable = file.is_file() and os.access(file, os.R_OK)
    return is_readable and _text(file).startswith(f"{head(node)}\n")


def head(node: Path) -> str:
    """The first line of a unit, by which it is recognized."""
    return f"# Written by `idunno service install` for {node}. Change it with `systemctl edit`."


def python_of(unit: Path) -> Path | None:
    """The program that a unit starts. None if its line was edited into another form."""
    found = re.search(r'^ExecStart=:?"([^"]+)"', _text(unit), re.MULTILINE)
    return Path(found[1].replace("%%", "%")) if found else None


def stop_timeout_of(unit: Path) -> int | None:
    """A unit's stop timeout, with the changes of `systemctl edit`. None if it is not in seconds."""
    files = [unit, *sorted(unit.with_name(f"{unit.name}.d").glob("*.conf"))]
    text = "\n".join(_text(file) for file in files if os.access(file, os.R_OK))
    values = re.findall(r"^Timeout(?:Stop)?Sec *= *(.*?)s? *$", text, re.MULTILINE)
    return int(values[-1]) if values and values[-1].isdecimal() else None


def start_command(node: Path) -> str | None:
    """The command that starts a node's unit, if it has one. A node that is started by hand instead
    ends with its terminal."""
    for system, systemctl in ((True, "systemctl"), (False, "systemctl --user")):
        folder = usual_folder(system=system)
        if not os.access(folder, os.R_OK | os.X_OK):
            continue
        if found := units_of(node.absolute(), folder) or units_of(node.resolve(), folder):
            return f"{sudo_prefix(system=system)}{systemctl} start {shlex.quote(found[0].name)}"
    return None


def sudo_prefix(*, system: bool) -> str:
    """The start of a printed command. After `sudo idunno`, the user's shell is not root's."""
    return "sudo " if system and (os.geteuid() != 0 or "SUDO_USER" in os.environ) else ""


def user_name(uid: int) -> str:
    """A user's name, or else the number, which systemd takes too."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _text(file: Path) -> str:
    return file.read_text(encoding="utf-8", errors="replace")
