# The sandboxed process that runs the function of a Conversion (models/kinds/repositories.py).
from __future__ import annotations

import os
import sys
from pathlib import Path

from idunno.base.errors import IdunnoError
from idunno.models.kinds import import_object, settings_of
from idunno.plugins.runtimes.registry import locate_conversion


def main() -> None:
    os.dup2(2, 1)
    given, made = Path(os.environ["HOME"]).with_name("given"), Path("model").absolute()
    if not sys.stdin.readline():  # the node signals when the files are there
        sys.exit(1)
    made.mkdir()
    try:
        import_object(locate_conversion(sys.argv[1]))(given, made, settings_of(given)[0])
    except IdunnoError as error:  # its message is for the user; any other error prints its traceback
        sys.exit(f"ERROR: {' '.join(str(error).replace(f'{given}/', '').split())}")
