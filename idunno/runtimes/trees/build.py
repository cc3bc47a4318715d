"""Compiles the tree kernel. `python -m idunno.runtimes.trees.build` adds it to an installation.

The build hook runs this file before any dependency is installed, so it imports only the standard
library.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

FOLDER = Path(__file__).absolute().parent
LIBRARIES = "libtrees-*.so"
"""With its hyphen, no import statement can name such a file."""
FLAGS = ("-std=gnu11", "-O3", "-ffp-contract=off", "-fPIC", "-shared")
"""The kernel must round as the models' libraries do, and run on every CPU of its architecture. So
it is built for the compiler's baseline target, and CFLAGS is not read."""
TUNING_FLAG = re.compile(r"-[fmO].+")
COMPILERS = ("cc", "gcc", "clang")
COMPILE_TIMEOUT_S = 600  # it takes seconds, but minutes under emulation


class BuildError(Exception):
    """The kernel could not be built."""


def library_path() -> Path:
    """Where the library of the present sources belongs. Its name has their hash, so that a library
    of other sources is never loaded."""
    digest = hashlib.sha256(" ".join(FLAGS).encode())
    for source in sorted(FOLDER.glob("[!.]*.[ch]")):
        digest.update(f"\0{source.name}\0".encode() + source.read_bytes())
    return FOLDER / LIBRARIES.replace("*", digest.hexdigest()[:16])


def open_library(path: Path) -> ctypes.CDLL:
    """Loads a built kernel. Raises OSError if this machine cannot."""
    library = ctypes.CDLL(str(path))
    if not hasattr(library, "variants"):
        raise OSError(f"{path} is not the tree kernel")
    library.variants.argtypes = ()
    library.variants.restype = ctypes.c_char_p
    return library


def build(target: Path, *, compiler: str | None = None, flags: Sequence[str] = ()) -> None:
    """Compiles the kernel into the file `target`, or raises BuildError.

    `compiler` is a command, by default $CC or the first of COMPILERS that is installed. `flags`
    follow the kernel's own, and so override them.
    """
    words = _compiler_command(compiler)
    command = [*words, *FLAGS, *flags, str(FOLDER / "kernel.c"), "-o", str(target), "-lm"]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=COMPILE_TIMEOUT_S
        )
    except OSError as error:
        raise BuildError(f"cannot run the C compiler {words[0]}: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise BuildError(f"the C compiler {words[0]} did not finish in {COMPILE_TIMEOUT_S} s") from error
    if done.returncode != 0:
        raise BuildError(f"{shlex.join(command)} exited with code {done.returncode}\n{done.stderr}".rstrip())


def build_into(folder: Path) -> Path:
    """Puts a library that loads on this machine into `folder`, and removes those of other sources.
    Returns its path, or raises BuildError. Other processes see the whole file or none."""
    target = folder / library_path().name
    try:
        with tempfile.TemporaryDirectory(prefix=".build-", dir=folder) as scratch:
            built = Path(scratch, target.name)
            build(built)
            _check(built)
            built.chmod(0o755)  # root may build it with a strict umask, for nodes of another user
            built.replace(target)
        for stale in set(folder.glob(LIBRARIES)) - {target}:
            stale.unlink(missing_ok=True)
    except OSError as error:
        raise BuildError(f"cannot write to {folder}: {error.strerror}") from error
    return target


def _compiler_command(compiler: str | None) -> list[str]:
    named = compiler or os.environ.get("CC", "").strip() or next(filter(shutil.which, COMPILERS), None)
    if named is None:
        raise BuildError("no C compiler was found: install gcc or clang, or name one in CC")
    try:
        program, *arguments = shlex.split(named)
    except ValueError as error:
        raise BuildError(f"the C compiler {named!r} is not a command: {error}") from error
    # CC may carry what CFLAGS would, as in "gcc -march=native".
    return [program, *(word for word in arguments if not TUNING_FLAG.fullmatch(word))]


def _check(built: Path) -> None:
    try:
        with built.open("rb") as file:
            os.fsync(file.fileno())  # a library that a power cut has truncated crashes its loader
        open_library(built)
    except OSError as error:
        raise BuildError(f"the C compiler made no library that loads on this machine: {error}") from error


def main() -> None:
    """Builds the kernel, unless this installation has one that loads."""
    path = library_path()
    try:
        open_library(path)
    except OSError:
        try:
            build_into(FOLDER)
        except BuildError as error:
            sys.exit(f"error: the tree kernel was not built: {error}")
    sys.stdout.write(f"The tree kernel is installed: {path}\n")


if __name__ == "__main__":
    main()
