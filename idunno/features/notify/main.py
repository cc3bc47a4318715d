"""The process of one delivery. It reads a URL and a message, and prints an error or nothing.

It never repeats the words of a library or a server, which may quote the URL."""

import base64
import json
import ssl
import sys
import urllib.request
from http.client import HTTPException
from typing import Any, Final
from urllib.parse import unquote_to_bytes, urlsplit

from idunno.base.installing.python import extra_command
from idunno.base.text import one_line
from idunno.base.version import VERSION
from idunno.features.notify.core.markup import WITHOUT_MARKUP

DISCORD: Final = (".discord.com", ".discordapp.com")
SUBJECT_MAX: Final = 120
PAGERS: Final = (
    *("firehydrant", "goalert", "ilert", "incidentio", "jira", "opsgenie", "opsimate"),
    *("pagerduty", "pagertree", "signl4", "splunk", "squadcast"),
)
"""Apprise's plug-ins that close an incident at a `success`. They find it by the title or the URL,
so a cluster has one incident for all its problems."""


def user_agent(host: str) -> str:
    """Discord asks for this form, and may block others."""
    return f"DiscordBot (idunno, {VERSION})" if f".{host}".endswith(DISCORD) else "idunno"


def subject(message: dict[str, Any]) -> str:
    """The heading, and the most urgent event."""
    heading, events = message["text"].partition("\n")[0], _newest_events(message)
    if not events:
        return str(heading)
    first = min(events, key=lambda one: (one["state"] != "open", one["level"] != "now"))
    state = {"open": "PROBLEM", "closed": "RESOLVED", "test": "TEST"}[first["state"]]
    title = one_line(first["title"].translate(WITHOUT_MARKUP), characters_max=SUBJECT_MAX)
    more = f", and {len(events) - 1} more" if len(events) > 1 else ""
    return f"{state}: {title}{more} ({heading})"


def notify_type(message: dict[str, Any], *, is_pager: bool) -> str:
    """Apprise's word for how bad the news is."""
    events = _newest_events(message)
    if levels := {one["level"] for one in events if one["state"] == "open"}:
        return "failure" if "now" in levels else "warning"
    if is_pager and message.get("open"):
        return "info"
    return "success" if any(one["state"] == "closed" for one in events) else "info"


def _newest_events(message: dict[str, Any]) -> list[dict[str, str]]:
    """One for each problem. A delayed message may both open and close it."""
    return list({one["key"]: one for one in message["events"]}.values())


def request(url: str, message: dict[str, Any] | None) -> str:
    """POST the message, or GET without one."""
    parts = urlsplit(url)
    headers = {"Content-Type": "application/json", "User-Agent": user_agent(parts.hostname or "")}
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
        return f"only http and https work without Apprise: run `{extra_command('notify')}` on every node"
    sender = apprise.Apprise(asset=apprise.AppriseAsset(app_id="idunno", app_desc="idunno", http_redirects=False))
    if not sender.add([url]):
        return "Apprise does not accept the URL: `apprise -vv --dry-run URL` says why"
    if message is None:
        return ""
    heading, _, body = message["text"].partition("\n")
    is_pager = type(sender[0]).__module__.rpartition(".")[2] in PAGERS
    title = heading if is_pager else subject(message)
    if not sender.notify(body.strip("`\n"), title, notify_type(message, is_pager=is_pager), body_format="text"):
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
