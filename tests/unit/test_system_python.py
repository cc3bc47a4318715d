"""Patterns of a model's process that Debian 12's Python 3.11.2 would match wrongly if they had a
possessive repeat."""

import os
import subprocess

import pytest

from idunno.runner.signatures.example import _TWO_RECORDS
from idunno.runtimes.web.container.response_heads import _HEADS
from tests.needs import not_installed

PYTHON = "/usr/bin/python3"


@pytest.mark.skipif(not os.path.exists(PYTHON), reason=not_installed("the system's Python", "python3"))
@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (_HEADS, b"HTTP/1.1 101 Go\r\n\r\n"),
        (_TWO_RECORDS, b'a"\nb\n'),
    ],
)
def test_the_systems_python_finds_the_same(pattern, text):
    code = f"import re; one = re.compile({pattern.pattern!r}, {pattern.flags}).search({text!r}); print(one.regs)"
    assert subprocess.check_output([PYTHON, "-c", code], text=True).strip() == str(pattern.search(text).regs)
