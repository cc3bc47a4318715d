"""How much space a container may reserve at once."""

import subprocess
import sys

import pytest

PROBE = """
import ctypes, errno, os, sys
from idunno.sandbox.child.confine import install_filter
from idunno.sandbox.child.system_calls import container_program
library = ctypes.CDLL(None, use_errno=True)
library.prctl(38, 1, 0, 0, 0)  # PR_SET_NO_NEW_PRIVS
install_filter(container_program(os.uname().machine, has_gpu=sys.argv[1] == "True"))
for mode, length in ((3, 2**32), (0, 2**30 - 1), (0, 2**30), (0, 2**32)):
    library.fallocate(-1, mode, ctypes.c_long(0), ctypes.c_long(length))
    print(int(ctypes.get_errno() == errno.EBADF), end="")
"""


@pytest.mark.parametrize(("has_gpu", "passed"), [(False, "1000"), (True, "1100")])
def test_only_a_container_with_a_gpu_reserves_space_and_less_than_a_gibibyte(has_gpu, passed):
    assert subprocess.check_output([sys.executable, "-c", PROBE, str(has_gpu)], text=True) == passed
