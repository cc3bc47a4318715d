"""A script that runs `runc exec --detach`, adopts the command, and exits with its status.

It must be in the runtime's PID namespace. Its arguments are the runtime's PID file and command.
It passes SIGINT and SIGTERM to the command's process group, as a terminal would. Until
END_OF_INPUT, it keeps the command's input open, so that the death of the node does not end that.
"""

import ctypes
import os
import signal
import sys

END_OF_INPUT = signal.SIGUSR1
_IGNORED_BY_PYTHON = (signal.SIGPIPE, signal.SIGXFSZ)
_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


def _status_of(pid: int) -> int:
    """As in a shell."""
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return status if status >= 0 else 128 - status


def main(pid_file: str, *runtime: str) -> int:
    def command() -> int:
        with open(pid_file, "rb") as file:
            return int(file.read())

    def pass_on(number: int, frame: object) -> None:
        try:  # noqa: SIM105 - contextlib would slow each start
            os.killpg(command(), number)
        except ProcessLookupError:  # it has just ended
            pass

    if ctypes.CDLL(None, use_errno=True).prctl(_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), "prctl has failed")
    variables = {name: value for name, value in os.environ.items() if name != "LD_LIBRARY_PATH"}  # only for Python
    with open("/proc/self/fd/0", "wb", buffering=0) as held_input:
        signal.signal(END_OF_INPUT, lambda *_: held_input.close())
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, pass_on)
        if status := _status_of(os.posix_spawnp(runtime[0], runtime, variables, setsigdef=_IGNORED_BY_PYTHON)):
            return status
        os.closerange(0, 3)  # they are the command's
        return _status_of(command())


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
