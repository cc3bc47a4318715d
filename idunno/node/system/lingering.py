"""Lingering: the setting with which systemd runs a user's units from boot, and after a logout."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path
from typing import Final

from idunno.base.os_errors import reason

RECORDS: Final = Path("/var/lib/systemd/linger")
"""logind keeps a file here for each user. `loginctl show-user` fails for one who is logged out."""
LOGINCTL_S: Final = 30.0
"""Longer than the 25 s after which loginctl itself gives up on D-Bus."""


def lingers(user: str) -> bool:
    """Raises OSError."""
    return (RECORDS / user.replace("\\", "\\\\")).exists()  # logind escapes DOMAIN\user


def enable_lingering(user: str) -> str:
    """Enable it if that takes no password. Returns why it is still off, or ""."""
    command = ["loginctl", "--no-ask-password", "enable-linger", user]
    try:
        if lingers(user):
            return ""
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LOGINCTL_S)
    except subprocess.TimeoutExpired:
        return f"loginctl did not finish in {LOGINCTL_S:g} s"
    except OSError as error:
        return f"{error.filename}: {reason(error)}"
    return "" if done.returncode == 0 else done.stderr.strip() or f"loginctl exited with {done.returncode}"


def lingering_command(user: str) -> str:
    """The command that enables it whatever polkit allows."""
    return f"sudo loginctl enable-linger {shlex.quote(user)}"
