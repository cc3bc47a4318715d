# idunno/worker/environments/pip_process.py: the confined process in which pip resolves
# requirements, and downloads their wheels. Its arguments are those of pip, and then the wheels that
# the model brings.
from __future__ import annotations

import logging
import os
import re
import runpy
import sys
import zipfile
from typing import Final

NICE: Final = 10
ONLY_WHEELS: Final = (
    f"only wheels for Python {sys.version_info.major}.{sys.version_info.minor} are installed: name a version that has "
    "one, or make one by `pip wheel -w wheels NAME` beside requirements.txt"
)


def main() -> None:
    os.nice(NICE)
    os.dup2(2, 1)
    brought = sys.argv.pop()
    for name in sorted(os.listdir(brought)) if brought else ():
        _check(os.path.join(brought, name))
    silent: list[str] = []
    lacks_wheel: list[bool] = []

    def listen(record: logging.LogRecord) -> bool:
        # pip says only in its log that an index did not answer, and then that the package does not
        # exist.
        said = re.match(r"Could not fetch URL (http\S+): (?!404)(.*) - skipping", record.getMessage())
        silent.extend([f"the index does not answer at {said[1]} ({said[2][-100:]})"] if said else [])
        lacks_wheel.append("(from versions: " in record.getMessage())
        return True

    logging.getLogger("pip._internal.index.collector").setLevel(logging.DEBUG)
    for name in ("index.collector", "resolution.resolvelib.factory"):
        logging.getLogger(f"pip._internal.{name}").addFilter(listen)
    try:
        runpy.run_module("pip", run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if end.code and (silent or any(lacks_wheel)):
            sys.exit(f"ERROR: {silent[-1] if silent else ONLY_WHEELS}")
        raise


def _check(wheel: str) -> None:
    """pip would fetch whatever address a wheel names as its dependency."""
    name = os.path.basename(wheel)
    try:
        with zipfile.ZipFile(wheel) as archive:
            texts = [archive.read(one) for one in archive.namelist() if one.endswith(".dist-info/METADATA")]
    except zipfile.BadZipFile as error:
        sys.exit(f"ERROR: wheels/{name} is no wheel: {error}")
    if any(re.search(rb"(?im)(^|\r)requires-dist:([^\r\n]|[\r\n]+[ \t])*@", text) for text in texts):
        sys.exit(f"ERROR: wheels/{name} needs a package by its address, which is not followed")
