"""The number of this release. It is only shown; the state machine version decides."""

from typing import Final

VERSION: Final = "0.9.0"
OLDEST_PEER: Final = "0.8.0"
"""Nodes and clients of earlier releases are refused at the greeting (wire/codec.py)."""
NODE_PYTHON: Final = "3.14"
"""The Python that nodes run on. A client may have a newer one (decision 119)."""
REPLACED: Final = "another release of idunno was installed while it ran"


def is_replaced() -> bool:
    """Whether the installed release is no longer this one, so that a late import would mix them."""
    try:
        with open(__file__, "rb") as file:
            return f'"{VERSION}"'.encode() not in file.read()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
