"""Caddy as a reverse proxy with a given certificate. It contacts nothing but its upstream."""

from __future__ import annotations

import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CONFIGURATION = """{
    admin off
    auto_https off
    ocsp_stapling off
    storage file_system state
    servers {
        protocols h1 h2
    }
}
%(scheme)s://:%(port)d {
    bind %(host)s
    %(tls)s
    %(more)s
    reverse_proxy %(upstream)s
}
"""
TLS = "tls chain.pem key.pem"
START_S = 30


@contextmanager
def caddy(
    folder: Path, upstream: str, port: int, *, has_tls: bool = False, host: str = "127.0.0.1", more: str = ""
) -> Iterator[int]:
    """Yields its pid once it listens. For TLS, the folder must have chain.pem and key.pem.

    `more`: further directives, such as `encode gzip`. Its log is caddy-PORT.log in the folder.
    """
    scheme, tls = ("https", TLS) if has_tls else ("http", "")
    settings = {"scheme": scheme, "port": port, "host": host, "tls": tls, "more": more, "upstream": upstream}
    caddyfile = folder / f"Caddyfile-{port}"
    caddyfile.write_text(CONFIGURATION % settings)
    command = ["caddy", "run", "--adapter", "caddyfile", "--config", caddyfile.name]
    state = dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"), str(folder.resolve()))
    environment = {"PATH": os.environ["PATH"], **state}
    with (
        open(folder / f"caddy-{port}.log", "wb") as log,
        subprocess.Popen(command, cwd=folder, env=environment, stderr=log, start_new_session=True) as server,
    ):
        try:
            _wait_until_listening(server, host, port)
            yield server.pid
        finally:
            server.kill()  # an orderly stop waits for every open stream


def _wait_until_listening(server: subprocess.Popen[bytes], host: str, port: int) -> None:
    end_s = time.monotonic() + START_S
    while server.poll() is None and time.monotonic() < end_s:
        with socket.socket() as probe:
            if probe.connect_ex((host, port)) == 0:
                return
        time.sleep(0.05)
    raise RuntimeError(f"Caddy does not listen at {host}:{port}: see caddy-{port}.log in its folder")
