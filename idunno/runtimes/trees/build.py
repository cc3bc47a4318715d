"""Compiles the tree kernel. `python -m idunno.runtimes.trees.build` adds it to an installation.

The build hook runs this file before any dependency is installed, so it imports only the standard
library.
"""

from __future__ import annotations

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
TIMEOUT_S = 600  # compiling takes seconds, but minutes under emulation
TRY_LIBRARY = "import ctypes, sys; ctypes.CDLL(sys.argv[1]).variants()"


class BuildError(Exception):
    """The kernel could not be built."""


def library_path() -> Path:
    """Where the library of the present sources belongs. Its name has their hash, so that a library
    of other sources is never loaded."""
    digest = hashlib.sha256(" ".join(FLAGS).encode())
    for source in sorted(FOLDER.glob("[!.]*.[ch]")):
        digest.update(f"\0{source.name}\0".encode() + source.read_bytes())
    return FOLDER / LIBRARIES.replace("*", digest.hexdigest()[:16])


def build(target: Path, *, compiler: str | None = None, flags: Sequence[str] = ()) -> None:
    """Compiles the kernel into the file `target`, or raises BuildError.

    `compiler` is a command, by default $CC or the first of COMPILERS that is installed. `flags`
    follow the kernel's own, and so override them.
    """
    command = [*_compiler_command(compiler), *FLAGS, *flags, str(FOLDER / "kernel.c"), "-o", str(target), "-lm"]
    done = _run(command)
    if done.returncode != 0:
        raise BuildError(f"{shlex.join(command)} exited with code {done.returncode}\n{done.stderr}".rstrip())
    if not target.exists():
        raise BuildError(f"{shlex.join(command)} wrote no library")


def build_into(folder: Path) -> Path:
    """Puts the library into `folder`, and removes those of other sources. Returns its path, or
    raises BuildError. Other processes see the whole file or none.

    The library must load on this machine, unless nothing loads from `folder`: hardened servers
    mount /tmp noexec, and a wheel is only packed there.
    """
    target = folder / library_path().name
    try:
        with tempfile.TemporaryDirectory(prefix=".build-", dir=folder) as scratch:
            built = Path(scratch, target.name)
            build(built)
            if not _is_noexec(folder) and (why := _why_unusable(built)):
                raise BuildError(f"the C compiler made no library that loads on this machine: {why}")
            with built.open("rb") as file:
                os.fsync(file.fileno())  # or a power cut could leave a truncated library
            built.chmod(0o755)  # root may build it with a strict umask, for nodes of another user
            built.replace(target)
        for stale in set(folder.glob(LIBRARIES)) - {target}:
            stale.unlink(missing_ok=True)
    except OSError as error:
        raise BuildError(f"cannot write to {folder}: {error.strerror}") from error
    return target


def install() -> Path:
    """Builds the kernel beside its sources, unless one that loads is there. Raises BuildError."""
    if _is_noexec(FOLDER):
        raise BuildError(f"{FOLDER} is mounted noexec, so no library loads from it: install idunno elsewhere")
    path = library_path()
    return build_into(FOLDER) if _why_unusable(path) else path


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


def _is_noexec(folder: Path) -> bool:
    return sys.platform == "linux" and bool(os.statvfs(folder).f_flag & os.ST_NOEXEC)


def _why_unusable(library: Path) -> str:
    """Why this machine cannot run a library; "" if it can. A damaged one may crash the process that
    loads it, so another process tries."""
    done = _run([sys.executable, "-I", "-S", "-c", TRY_LIBRARY, str(library)])
    return "" if done.returncode == 0 else done.stderr.strip().rpartition("\n")[2] or "it crashes"


def _run(command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=TIMEOUT_S
        )
    except OSError as error:
        raise BuildError(f"cannot run {command[0]}: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise BuildError(f"{command[0]} did not finish in {TIMEOUT_S} s") from error


if __name__ == "__main__":
    try:
        sys.stdout.write(f"The tree kernel is installed: {install()}\n")
    except BuildError as failure:
        sys.exit(f"The tree kernel was not built: {failure}")
