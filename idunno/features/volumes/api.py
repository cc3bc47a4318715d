"""The RPCs for volumes. Those of clients are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Empty, Method, Role


class Usage(msgspec.Struct, frozen=True):
    size: int  # bytes, as last measured


HOLDER_COPY: Final = Method("volume.holder-copy", ByModel, Empty, Role.NODE, provisional=True)
"""Returns once the log has a copy with all that was written before the call."""
HOLDER_USAGE: Final = Method("volume.holder-usage", ByModel, Usage, Role.NODE, provisional=True)
