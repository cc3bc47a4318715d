# The sandboxed process that runs a training script, as `python SCRIPT` would in a folder with all
# its files.
from __future__ import annotations

import os
import runpy
import shutil
import sys
import traceback
from pathlib import Path
from typing import Final

from idunno.sandbox.child.confine import hint_for

FOLDER: Final = "work"
COPIED_BYTES_MAX: Final = 256 * 10**6
"""The smallest files are copied, so that the script may change them. The others are links, which it
can only read."""


def main() -> None:
    os.dup2(2, 1)
    script, given = sys.argv[1], Path(os.environ["HOME"]).with_name("given")
    if not sys.stdin.readline():  # the node signals when the files are there
        sys.exit(1)
    copied = 0
    for size, path in sorted((path.stat().st_size, path) for path in given.rglob("*") if path.is_file()):
        target = FOLDER / path.relative_to(given)
        target.parent.mkdir(parents=True, exist_ok=True)
        if (copied := copied + size) <= COPIED_BYTES_MAX:
            shutil.copy2(path, target)
        else:
            target.symlink_to(path)
    os.chdir(FOLDER)
    sys.argv[:] = [script]
    sys.path.insert(0, os.getcwd())
    path = Path(script).absolute()
    try:
        runpy.run_path(str(path), run_name="__main__")
    except Exception as error:  # noqa: BLE001 - it is printed as Python would, without idunno's own frames
        frames = error.__traceback__
        while frames is not None and frames.tb_frame.f_code.co_filename != str(path):
            frames = frames.tb_next
        text = "".join(traceback.format_exception(type(error), error, frames))
        sys.exit(": ".join(filter(None, [text.replace(f"{path.parent}/", "").rstrip(), hint_for(error)])))
