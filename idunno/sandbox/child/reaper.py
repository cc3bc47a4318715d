"""A script that runs `runc exec --detach`, adopts the command, and exits with its status.

It must be in the runtime's PID namespace. Its arguments are the runtime's PID file and command.
It passes SIGINT and SIGTERM to the command's process group, as a terminal would. Until
END_OF_INPUT, it keeps the command's input open, so that the death of the node does not end that.
"""

import ctypes
import os
import signal
import sys
from collections.abc import Callable

END_OF_INPUT = signal.SIGUSR1
_AWAITED = (END_OF_INPUT, signal.SIGINT, signal.SIGTERM, signal.SIGCHLD)
"""They are blocked, because Python would miss one that arrives just before a wait."""
_RESET = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT)
"""Python ignores the first two, and a node in the background the third."""
_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


def _as_in_shell(wait_status: int) -> int:
    status = os.waitstatus_to_exitcode(wait_status)
    return status if status >= 0 else 128 - status


def _follow(command: int, end_input: Callable[[], None]) -> int:
    """Returns its status. Until it is reaped here, its process group exists."""
    while not (ended := os.waitpid(command, os.WNOHANG))[0]:
        number = signal.sigwait(_AWAITED)
        if number == END_OF_INPUT:
            end_input()
        elif number != signal.SIGCHLD:
            os.killpg(command, number)
    return _as_in_shell(ended[1])


def main(pid_file: str, *runtime: str) -> int:
    if ctypes.CDLL(None, use_errno=True).prctl(_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "prctl has failed")
    signal.pthread_sigmask(signal.SIG_BLOCK, _AWAITED)
    variables = {name: value for name, value in os.environ.items() if name != "LD_LIBRARY_PATH"}  # only for Python
    with open("/proc/self/fd/0", "wb", buffering=0) as held_input:
        child = os.posix_spawnp(runtime[0], runtime, variables, setsigmask=(), setsigdef=_RESET)
        if status := _as_in_shell(os.waitpid(child, 0)[1]):
            return status
        os.closerange(0, 3)  # they are the command's
        with open(pid_file, "rb") as file:
            return _follow(int(file.read()), held_input.close)


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
