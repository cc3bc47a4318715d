"""The call by which a node tests whether a link carries full-size packets."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from idunno.wire.calls import Call, Empty, Method, Reply, Role

PROBE_BYTES: Final = 10_000
"""It fills a packet even with jumbo frames."""


class Probe(msgspec.Struct, frozen=True):
    """The call's body tests the way there, and the response's body the way back."""

    reply_bytes: Annotated[int, msgspec.Meta(ge=0, le=PROBE_BYTES)] = 0


PROBE_LINK: Final = Method("link.probe", Probe, Empty, Role.NODE)


async def respond_to_probe(call: Call[Probe]) -> Reply[Empty]:
    return Reply(Empty(), bytes(call.request.reply_bytes))
