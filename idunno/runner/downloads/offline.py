"""Lets unchanged code run from a version's fetched files, without a network."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from pathlib import Path
from typing import Any

from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.runner.downloads.caches import keep_caches_in
from idunno.runner.downloads.repeats import Receipts


def use_fetched_files(home: Path, folder: Path) -> None:
    """Call it once, when the variables are set, and before any code of the model runs."""
    keep_caches_in(home, folder)
    Receipts(home, folder).skip_downloads(has_network=PORTS_VARIABLE in os.environ)


def copy_on_write(home: Path) -> None:
    """Replace the link to a shared file by a private one, when Python opens it for writing. Some
    code extracts its download again at each start."""

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR) and not isinstance(arguments[0], int):
            _make_private(Path(os.fsdecode(arguments[0])), home, arguments[2])

    sys.addaudithook(hook)


def _make_private(path: Path, home: Path, flags: int) -> None:
    if flags & os.O_EXCL or not os.path.islink(path):
        return
    shared = Path(os.path.realpath(path))
    if shared.is_relative_to(home) or not shared.is_relative_to(home.parent):
        return
    copy = path.with_name(f".idunno-copy-{threading.get_ident()}")
    shutil.copyfile(os.devnull if flags & os.O_TRUNC else shared, copy)
    copy.replace(path)
