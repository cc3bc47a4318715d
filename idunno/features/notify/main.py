"""The process of one delivery. It reads a URL and a message, and prints an error or nothing.

It never repeats the words of a library or a server, which may quote the URL."""

import base64
import json
import ssl
import sys
import urllib.request
from http.client import HTTPException
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit


def request(url: str, message: dict[str, Any] | None) -> str:
    """POST the message, or GET without one."""
    parts = urlsplit(url)
    headers = {"Content-Type": "application/json", "User-Agent": "idunno"}
    login, _, host = parts.netloc.rpartition("@")
    if login:
        headers["Authorization"] = f"Basic {base64.b64encode(unquote_to_bytes(login)).decode()}"
    opener = urllib.request.OpenerDirector()  # the default one follows redirects
    for handler in (urllib.request.ProxyHandler, urllib.request.HTTPHandler, urllib.request.HTTPSHandler):
        opener.add_handler(handler())
    body = json.dumps(message).encode() if message else None
    status = opener.open(urllib.request.Request(parts._replace(netloc=host).geturl(), body, headers)).status
    return "" if 200 <= status < 300 else f"the server responds with HTTP status {status}"


def through_apprise(url: str, message: dict[str, Any] | None) -> str:
    """Send the message, or only check the URL without one."""
    try:
        import apprise
    except ImportError:
        return "only http and https work without Apprise: run `pip install 'idunno[notify]'` on every node"
    sender = apprise.Apprise(asset=apprise.AppriseAsset(app_id="idunno", app_desc="idunno", http_redirects=False))
    if not sender.add([url]):
        return "Apprise does not accept the URL: `apprise -vv --dry-run URL` says why"
    if message is None:
        return ""
    title, _, body = message["text"].partition("\n")
    if not sender.notify(body.strip("`\n"), title, body_format="text"):
        return "Apprise could not deliver: `apprise -vv -b test URL` on a node says why"
    return ""


def deliver(url: str, message: dict[str, Any] | None) -> str:
    try:
        return (request if urlsplit(url).scheme in ("http", "https") else through_apprise)(url, message)
    except (OSError, ValueError, HTTPException) as error:
        cause = getattr(error, "reason", error)
        if isinstance(cause, ssl.SSLError):
            return f"TLS failed ({cause.reason}); for a private CA, set SSL_CERT_FILE on the nodes"
        return f"the connection failed: {getattr(cause, 'strerror', None) or type(cause).__name__}"


if __name__ == "__main__":
    sys.stdout.write(deliver(*json.load(sys.stdin.buffer)))
