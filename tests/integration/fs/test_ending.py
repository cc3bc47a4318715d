# The end of a program, or of one thread of it, while files are open.
from __future__ import annotations

import pytest

from tests.support.programs import said_by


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
@pytest.mark.parametrize(
    "opening",
    [
        "fsspec.open('idunno://log', 'wb')",
        "fsspec.open('idunno://log', 'wb', compression='gzip')",
        "fsspec.open('simplecache::idunno://log', 'wb')",
    ],
)
def test_a_program_that_is_interrupted_inside_a_with_stores_nothing(opening: str) -> None:
    program = f"""
import signal
signal.signal(signal.SIGINT, signal.default_int_handler)
atexit.register(lambda: print("stored:", list(fake.world.files)))
with {opening} as log:
    log.write(b"first line")
    signal.raise_signal(signal.SIGINT)
"""
    said = said_by(program)
    assert "RuntimeWarning: log: not stored, because KeyboardInterrupt()" in said[0]
    assert said[-1] == "stored: []"


@pytest.mark.slow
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
@pytest.mark.parametrize("start", ["ThreadPoolExecutor().submit(save)", "threading.Thread(target=save).start()"])
def test_a_thread_goes_on_writing_after_the_main_one_has_ended(start: str) -> None:
    assert said_by(SAVE + start) == ["20000000"]
