"""Keeps root from leaving files in a node's directory that its owner cannot read."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from idunno.base.errors import PermissionDenied


def check_owner(directory: Path) -> None:
    """Call this before writing into a node's directory. Raises PermissionDenied."""
    # Root may have made its own node in another user's folder, such as a container's volume.
    owner = next((path.stat().st_uid for path in (directory / "identity.json", directory) if path.exists()), 0)
    if owner and os.geteuid() == 0:
        raise PermissionDenied(
            f"{directory} belongs to user id {owner}, who could not read the files that root writes there: "
            f"run this with `sudo -u '#{owner}'`, or first `chown -R root {shlex.quote(str(directory))}`"
        )
    check_readable(directory)


def check_readable(directory: Path) -> None:
    """Raises PermissionDenied if another user has run the node, which replaces its boot number."""
    if (boot := directory / "boot").exists() and not os.access(boot, os.R_OK):
        raise PermissionDenied(
            f"user id {boot.stat().st_uid} has run the node of {directory}, and you cannot read its files: "
            f"run this as that user, or `sudo chown -R {os.geteuid()} {shlex.quote(str(directory))}`"
        )
