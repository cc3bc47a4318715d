"""A response is compressed as its client prefers."""

from __future__ import annotations

import pytest

from idunno.plugins.protocols.oip.compression import _preferred


@pytest.mark.parametrize(
    ("accepted", "chosen"),
    [
        (b"deflate, gzip, br", b"gzip"),
        (b"gzip;q=0", None),
        (b"GZIP ; q=0.000, deflate", b"deflate"),
        (b"gzip;q=0.5, deflate;q=0.8", b"deflate"),
        (b"gzip;q=0.5, identity", None),
        (b"br", None),
    ],
)
def test_the_weights_of_accepted_encodings_count(accepted: bytes, chosen: bytes | None) -> None:
    assert _preferred(accepted) == chosen
