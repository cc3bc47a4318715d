# The entry point of the `idunno` command. Slow modules are imported only after it is in control.
#
# Rule 1: Ctrl-C ends the command with one line from its first moment on, even while it still loads.
# Rule 2: a character that the output encoding cannot represent is escaped, and does not fail the
#         command.
# Rule 3: descriptors 0, 1 and 2 are always in use, even if the caller closed them. Otherwise a file
#         or connection of ours could get one of these numbers, and would be read as input, or
#         overwritten by our messages.
from __future__ import annotations

import atexit
import gc
import io
import os
import sys
from typing import NoReturn


def start() -> NoReturn:
    """Run `main` as the whole program. The process ends after the other threads and `atexit`
    functions, but before Python takes its modules apart, which is a tenth of a short command."""
    statuses: list[int] = []

    @atexit.register  # the first one runs last
    def leave() -> None:
        if statuses:
            drop_unwritten_output()
            os._exit(statuses[0])

    try:
        main()
    except SystemExit as ending:
        if isinstance(ending.code, int):
            statuses.append(ending.code)
        raise


def main() -> NoReturn:
    try:
        hold_standard_streams()
        escape_unencodable()
        # No command multiplies matrices, and each idle thread of numpy's BLAS spins for 0.1 s.
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
        from idunno.base.garbage import lasting

        with lasting():
            from idunno.cli.common.running import run
            from idunno.cli.everyday import load_commands

            commands = load_commands(sys.argv[1:])

        status = run(sys.argv[1:], commands)
    except KeyboardInterrupt:
        status = 130  # the same as in running.py, which may not be loaded yet
    drop_unwritten_output()
    gc.freeze()  # or the interpreter would search all modules for garbage before it ends
    sys.exit(status)


def hold_standard_streams() -> None:
    """Open those of the descriptors 0, 1 and 2 that were closed.

    Using them then fails with "Bad file descriptor", as it does for `cat`.
    """
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is not None:
            continue
        mode = os.O_WRONLY if descriptor == 0 else os.O_RDONLY  # reversed, so that using it fails
        opened = os.open(os.devnull, mode)
        if opened != descriptor:
            os.dup2(opened, descriptor, inheritable=False)
            os.close(opened)
        setattr(sys, name, open(descriptor, "r" if descriptor == 0 else "w", closefd=False))  # noqa: SIM115 (until the end)


def escape_unencodable() -> None:
    """Escape what cannot be encoded, such as local file names that are not UTF-8."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def drop_unwritten_output() -> None:
    """Drop output that could not be written.

    That was reported already. Without this the interpreter would fail again at its end, with
    another exit status.
    """
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC), stream.fileno())
