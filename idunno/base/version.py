"""The number of this release. It is only shown; the state machine version decides."""

from typing import Final

VERSION: Final = "0.5.0"
