"""A script that runs `runc exec --detach`, adopts the command, and exits with its status.

It must be in the runtime's PID namespace. Its arguments are the runtime's PID file and command.
"""

import ctypes
import os
import sys

_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


def _status_of(pid: int) -> int:
    """As in a shell."""
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return status if status >= 0 else 128 - status


def main(pid_file: str, *runtime: str) -> int:
    if ctypes.CDLL(None, use_errno=True).prctl(_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "prctl has failed")
    variables = {name: value for name, value in os.environ.items() if name != "LD_LIBRARY_PATH"}  # only for Python
    if status := _status_of(os.posix_spawnp(runtime[0], runtime, variables)):
        return status
    os.closerange(0, 3)  # they are the command's
    with open(pid_file, "rb") as file:
        return _status_of(int(file.read()))


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
