"""The forms in which an image or Compose names a stop signal."""

import pytest

from idunno.sandbox.containers.stopping import signal_number


@pytest.mark.parametrize(
    ("text", "number"),
    [("", 15), ("15", 15), ("TERM", 15), ("3", 3), ("sigint", 2), ("SIGUSR1", 10), ("SIGRTMIN+3", 37), ("99", 15)],
)
def test_a_signal_has_several_spellings(text, number):
    assert signal_number(text) == number
