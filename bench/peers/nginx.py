"""nginx as a reverse proxy: it has no access log, and keeps its upstream connections open."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CONFIGURATION = """
daemon off; pid nginx.pid; worker_processes %d;
events {}
http {
    access_log off; keepalive_requests 1000000;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    upstream app { server %s; keepalive 64; keepalive_requests 1000000; }
    server {
        listen 127.0.0.1:%d reuseport %s;
        location / {
            proxy_pass http://app; proxy_http_version 1.1;
            proxy_set_header Connection ""; proxy_set_header Host $host;
            proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
        }
    }
}
"""
TLS = "ssl; ssl_certificate chain.pem; ssl_certificate_key key.pem; ssl_protocols TLSv1.3"


@contextmanager
def nginx(folder: Path, upstream: str, port: int, workers: int, *, has_tls: bool = False) -> Iterator[None]:
    """For TLS, the folder must have chain.pem and key.pem."""
    (folder / "nginx.conf").write_text(CONFIGURATION % (workers, upstream, port, TLS if has_tls else ""))
    with subprocess.Popen(
        ["nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"], start_new_session=True
    ) as server:
        try:
            yield
        finally:
            server.terminate()
