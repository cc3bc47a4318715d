"""The drill's app, twice: a tiny one, and one with a real server.

SCORE responds with the version and the hash of the secret. ORDER writes its body to the ledger,
through a granted port, and responds a little later, so that a kill finds orders under way.
"""

from __future__ import annotations

from pathlib import Path

from tests.containers.engine import Engine, busybox_image, web_image

SCORE, ORDER = "/cgi-bin/score", "/cgi-bin/order"
LEDGER_PORT = 5500

_SCORE_SCRIPT = r"""#!/bin/sh
head -c "${CONTENT_LENGTH:-0}" >/dev/null
body="{\"version\": $(cat /version), \"hash\": \"$(printf %s "$TOKEN" | sha256sum | cut -c-64)\"}"
printf 'Content-Type: application/json\r\nContent-Length: %s\r\n\r\n%s' ${#body} "$body"
"""
_ORDER_SCRIPT = rf"""#!/bin/sh
echo "$(head -c "$CONTENT_LENGTH")" | nc 127.0.0.1 {LEDGER_PORT} >/dev/null
sleep 0.2
printf 'Content-Length: 2\r\n\r\nok'
"""
_FLASK = f"""
import hashlib, os, socket, time
from flask import Flask, request
app = Flask(__name__)
print("a careless log line:", os.environ["TOKEN"], flush=True)

@app.post("{SCORE}")
def score():
    request.get_data()
    time.sleep(0.05)
    return dict(version=int(open("/version").read()), hash=hashlib.sha256(os.environb[b"TOKEN"]).hexdigest())

@app.post("{ORDER}")
def order():
    with socket.create_connection(("127.0.0.1", {LEDGER_PORT})) as ledger:
        ledger.sendall(request.get_data() + b"\\n")
        ledger.recv(1)
    time.sleep(0.2)
    return "ok"
"""


def save_tiny(engine: Engine, version: int, path: Path) -> None:
    dockerfile = f'FROM {busybox_image()}\nCOPY . /\nCMD ["httpd", "-f", "-p", "8080", "-h", "/drill_app"]\n'
    files = {f"drill_app{SCORE}": _SCORE_SCRIPT, f"drill_app{ORDER}": _ORDER_SCRIPT, "version": str(version)}
    engine.save(engine.build("drill", dockerfile, files), path).chmod(0o644)


def save_gunicorn(engine: Engine, version: int, path: Path) -> None:
    dockerfile = f'FROM {web_image()}\nCOPY . /\nUSER nobody\nCMD ["gunicorn", "--threads=8", "drill_app:app"]\n'
    engine.save(engine.build("drill", dockerfile, {"drill_app.py": _FLASK, "version": str(version)}), path).chmod(0o644)
