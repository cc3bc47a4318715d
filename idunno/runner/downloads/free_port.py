"""Runs in the image's Python (3.8 or later) during the start for `--fetch`.

That start may share this machine's ports, and a local cluster has 8000, as most apps do. The client
finds the server's port by itself, so any port will do."""

from __future__ import annotations

import errno
import socket
import sys
from typing import Any


def avoid_ports_in_use() -> None:
    own_bind = socket.socket.bind

    def bind(server: socket.socket, address: Any) -> None:
        try:
            own_bind(server, address)
        except OSError as error:
            # Gradio searches a free port itself, and then calls it.
            if error.errno != errno.EADDRINUSE or not isinstance(address, tuple) or "gradio" in sys.modules:
                raise
            own_bind(server, (address[0], 0))

    socket.socket.bind = bind  # type: ignore[assignment,method-assign]
