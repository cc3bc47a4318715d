"""What the gateway does only for nodes of earlier releases."""

from __future__ import annotations

import msgspec

from idunno.base.errors import DecodeError, IdunnoError, NotReady


class Obsolete(msgspec.Struct, frozen=True, tag="node-request"):
    """Ignored. A node of an earlier release sends it if it starts this gateway after an install."""


def error_of_node(error: IdunnoError) -> IdunnoError:
    """A node that cannot decode a batch runs an earlier release, so another node may serve it."""
    if isinstance(error, DecodeError):
        return NotReady("the node with the model runs an earlier release, which has no streams and no parameters")
    return error
