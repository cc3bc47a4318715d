# The end of a program, or of one thread of it, while files are open.
from __future__ import annotations

import sys

import pytest

from tests.support.programs import said_by

late_threads = pytest.mark.skipif(
    (3, 12) <= sys.version_info < (3, 12, 2), reason="these two Pythons start no thread after the main one has ended"
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "opening", ["fsspec.open('idunno://log', 'w').open()", "fsspec.filesystem('idunno').open('log', 'w')"]
)
@pytest.mark.parametrize("used", ["", "fsspec.filesystem('idunno').ls('')"], ids=["first use", "used before"])
def test_a_program_ends_that_has_left_a_file_open_and_says_what_is_lost(opening: str, used: str) -> None:
    lost, *more = said_by(f"{used}\nlog = {opening}\nlog.write('first line')")
    assert "RuntimeWarning: log: still open at the end of the program, so it was not stored" in lost
    assert more == []


@pytest.mark.slow
@late_threads
def test_a_file_may_be_closed_at_the_very_end() -> None:
    program = """
def last():
    log.close()
    print(fake.world.files["log"][0].content)
atexit.register(last)
log = fsspec.open("idunno://log", "w").open()
log.write("first line")
"""
    assert said_by(program) == ["b'first line'"]


SAVE = """
fs = fsspec.filesystem("idunno")
def save():
    with fs.open("a", "wb") as file:
        file.write(bytes(20_000_000))
    print(fs.info("a")["size"])
"""


@pytest.mark.slow
@late_threads
@pytest.mark.parametrize("start", ["ThreadPoolExecutor().submit(save)", "threading.Thread(target=save).start()"])
def test_a_thread_goes_on_writing_after_the_main_one_has_ended(start: str) -> None:
    assert said_by(SAVE + start) == ["20000000"]
