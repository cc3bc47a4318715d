# The limits of the HTTP server, each with its reason.
from __future__ import annotations

from typing import Final

HEAD_BYTES_MAX: Final = 16 * 1024
"""The request line with all headers. Browsers send 1 KB, and cookies of other servers here."""
BODY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Larger inputs are work for a job."""
UNREAD_BYTES_MAX: Final = 64 * 1024
"""A refused request keeps its connection if no more than this is left of its body."""
UNDER_WAY_MAX: Final = 64
"""Requests of one connection that wait for answers. A client that sends more in one piece is
answered these, and the connection ends."""
MEMORY_BYTES_MAX: Final = 512 * 1024 * 1024
"""All bodies, and answers that clients are slow to read. Small machines allow a tenth of theirs."""
SLOW_S: Final = 10.0
"""For a head, and for a body beyond what its size allows."""
BODY_BYTES_PER_S: Final = 100_000
"""The slowest sender of a large body that is waited for."""
IDLE_S: Final = 75.0
"""How long a connection stays open between requests. Most clients keep one for a minute."""
UNSENT_S: Final = 30.0
"""How long a client may read nothing of its answer."""
LINGER_S: Final = 2.0
"""How long the rest of a refused request is read and thrown away. If the connection was closed at
once, the client's system would throw away the answer as well."""
SWEEP_S: Final = 1.0
"""How often all connections are looked at, by one timer for all."""
