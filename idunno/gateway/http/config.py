# The limits of the HTTP server, each with its reason.
from __future__ import annotations

from typing import Final

HEAD_BYTES_MAX: Final = 16 * 1024
"""The limit on the request line and headers. Browsers send 1 KB, plus other servers' cookies."""
BODY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Larger inputs are work for a job."""
CHUNKED_BYTES_MAX: Final = 4 * 1024 * 1024
"""How much of a chunked body is buffered for a container. It may turn out to have any size."""
UNREAD_BYTES_MAX: Final = 64 * 1024
"""A refused request keeps its connection if no more than this is left of its body."""
STRANGER_BYTES_MAX: Final = 1024
"""The limit on a body that is read without a valid key. No health check needs more."""
SMALL_BYTES: Final = 1024 * 1024
"""A body of up to this size never waits behind a larger one."""
IN_FLIGHT_MAX: Final = 64
"""Pipelined requests per connection. A client that sends more at once gets responses to this many,
and is then disconnected."""
MEMORY_BYTES_MAX: Final = 512 * 1024 * 1024
"""All bodies, and responses that clients are slow to read. At most a tenth of a machine's RAM."""
SLOW_S: Final = 10.0
"""Timeout for the headers, and for the body of a request that is refused."""
PAUSE_S: Final = 70.0
"""How long a client may send nothing of its body, or read nothing of its response. A minute is
allowed, and TCP needs a few seconds more to notice that an outage has ended."""
BODY_BYTES_PER_S: Final = 1_000
"""The slowest upload that is accepted."""
QUEUE_S: Final = 900.0
"""How long bodies wait for memory while none gets any. The largest takes less at 100 KB/s."""
IDLE_S: Final = 75.0
"""How long a connection stays open between requests. Most clients keep one for a minute."""
LINGER_S: Final = 2.0
"""How long the rest of a refused request is read and discarded. If the connection were closed at
once, the client's kernel would discard the response too."""
UPLOAD_LINGER_S: Final = 30.0
"""The same for a web app's large upload. Many clients read nothing until they have sent all."""
LAST_REQUEST_S: Final = 0.25
"""How long a stopping server leaves idle connections open. A busy client's next request is on its
way, and can only be told to use another connection by a response."""
SWEEP_S: Final = 1.0
"""How often one timer checks all connections for timeouts."""
