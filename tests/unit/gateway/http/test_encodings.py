# Packed bodies are read to their end, or refused.
from __future__ import annotations

import gzip

import pytest

from idunno.base.errors import DecodeError, TooLarge
from idunno.gateway.http import config
from idunno.gateway.http.encodings import decompress

FIRST, SECOND = gzip.compress(b"1,2\n"), gzip.compress(b"3,4\n")


def test_no_row_of_joined_gzip_files_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    assert decompress(FIRST + SECOND + bytes(3), b"gzip") == b"1,2\n3,4\n"
    for damaged in (FIRST + SECOND[:-3], FIRST + b"3,4\n"):
        with pytest.raises(DecodeError):
            decompress(damaged, b"gzip")
    monkeypatch.setattr(config, "BODY_BYTES_MAX", 7)
    with pytest.raises(TooLarge):
        decompress(FIRST + SECOND, b"gzip")
