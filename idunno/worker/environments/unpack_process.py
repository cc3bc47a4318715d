# The sandboxed process that extracts one wheel into `package/`, and compiles it, because model
# processes cannot store bytecode.
#
# Rule 1: only what Python imports is installed, and shared libraries. Scripts, headers and other
#         data of a wheel are left out, because a model starts no programs.
# Rule 2: each wheel has its own process, so that none can change a package that other users share.
#         A fork server imports this module for them, without the node's packages.
from __future__ import annotations

import compileall
import hashlib
import os
import re
import sys
import warnings
import zipfile
import zlib
from typing import Final

from idunno.sandbox.child.packages import LIBRARIES

NICE: Final = 10
FOLDER: Final = "package"
NOT_COMPILED: Final = re.compile(r"/tests/")
"""Half of the code of pandas and SciPy."""


def main() -> None:
    os.nice(NICE)
    wheel, sha256 = sys.argv[1:]
    with open(wheel, "rb") as file:
        if hashlib.file_digest(file, "sha256").hexdigest() != sha256:
            sys.exit("ERROR: its hash is not the one that was stored with it")
    os.mkdir(FOLDER)
    try:
        with zipfile.ZipFile(wheel) as archive:
            for member in archive.infolist():
                member.filename = re.sub(r"^[^/]+\.data/(purelib|platlib)/", "", member.filename)
                member.filename = re.sub(r"^[^/]+\.data/data/lib(64)?/", f"{LIBRARIES}/", member.filename)
                if member.filename and not re.match(r"[^/]+\.data/", member.filename):
                    path = archive.extract(member, FOLDER)
                    if member.external_attr >> 16 & 0o100:
                        os.chmod(path, 0o755)  # for a node without a sandbox
    except (zipfile.BadZipFile, zlib.error, OSError) as error:
        sys.exit(f"ERROR: {error}")
    warnings.simplefilter("ignore")
    compileall.compile_dir(FOLDER, quiet=2, rx=NOT_COMPILED)  # a file that fails says so when it is imported
