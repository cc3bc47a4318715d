"""Gives an image's Python the code that skips repeated downloads (runner/downloads/repeats.py).

A `.pth` file loads it. It is stored with the fetched files, if it has anything to skip.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Final

from idunno.models.fetched.archives import Added
from idunno.models.fetched.selection import folders_above
from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.models.hosted.downloads import FETCHED_VARIABLE, IN_IMAGE, RECEIPTS

_MODULES: Final = (
    "runner/downloads/repeats.py",
    "sandbox/child/after_import.py",
    "models/hosted/downloads.py",
    "models/known/weights.py",
    "runner/downloads/free_port.py",
)
_PACKAGES: Final = re.compile(r".*/python3\.([89]|\d\d)/(site|dist)-packages")
_RECEIPTS: Final = f"{IN_IMAGE}/{RECEIPTS}"
_START: Final = f"""import os, pathlib
from .repeats import Receipts

home = pathlib.Path("/{IN_IMAGE}")
if "{FETCHED_VARIABLE}" in os.environ:
    Receipts(home, home).skip_downloads(has_network="{PORTS_VARIABLE}" in os.environ)
else:
    from .free_port import avoid_ports_in_use

    avoid_ports_in_use()
    Receipts(home, home).record_downloads()
"""


def receipt_files(image_folders: Collection[str], scratch: Path) -> Iterator[Added]:
    """The code for each Python, and a folder to which any user can write. Raises OSError."""
    sites = list(filter(_PACKAGES.fullmatch, image_folders))
    yield from (Added(folder, mode=0o777) for folder in folders_above(_RECEIPTS))
    yield from (Added(f"{site}/{IN_IMAGE}") for site in sites)
    for name, text in _sources():
        file = scratch / name.replace("/", "-")
        size = file.write_bytes(text.encode())
        yield from (Added(f"{site}/{name}", file, size, mode=0o644) for site in sites)


def without_unused_code(added: Sequence[Added]) -> list[Added]:
    """A project that uses the hub may call its `login`, which is skipped too."""
    is_used = any(one.path.startswith(_RECEIPTS) or "/models--" in one.path for one in added)
    return [one for one in added if is_used or IN_IMAGE not in one.path]


def _sources() -> Iterator[tuple[str, str]]:
    yield f"{IN_IMAGE}.pth", f"import {IN_IMAGE}\n"
    yield f"{IN_IMAGE}/__init__.py", _START
    for module in _MODULES:
        file = Path(__file__).parents[2] / module
        yield f"{IN_IMAGE}/{file.name}", re.sub(r"from idunno[\w.]*\.", "from .", file.read_text("utf-8"))
