"""The URLs of targets, and the JSON that they get."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import accumulate
from typing import Final
from urllib.parse import urlsplit

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line
from idunno.features.notify.core.markup import WITHOUT_MARKUP
from idunno.features.notify.core.outbox import Event

URL_MAX: Final = 4096
TEXT_MAX: Final = 1700  # Discord refuses more than 2,000 characters
_LINES: Final = {"open": "PROBLEM: {0.title}. Run: {0.command}", "closed": "RESOLVED: {0.title}", "test": "{0.title}"}


def is_http(url: str) -> bool:
    return url.lower().startswith(("http://", "https://"))


def label_of(url: str) -> str:
    """What may be shown of a URL. A subdomain may be a token, and so may Apprise's host."""
    if not _is_valid(url):
        raise InvalidArgument(
            f"give one URL such as https://HOST/PATH, of at most {URL_MAX:,} characters; percent-encode special ones"
        )
    if not is_http(url):
        return url.partition(":")[0].lower()
    domain = re.search(r"[\w-]{1,40}\.[a-z]{1,20}$", urlsplit(url).hostname or "")
    return domain[0] if domain else "webhook"


def _is_valid(url: str) -> bool:
    if len(url) > URL_MAX or not re.fullmatch(r"[A-Za-z0-9]{1,20}://[!-~]+", url):
        return False
    try:
        return not is_http(url) or (bool(urlsplit(url).hostname) and urlsplit(url).port != 0)
    except ValueError:  # its text quotes the URL
        return False


def message(
    cluster: str, sender: str, events: Sequence[Event], dropped: int = 0, still_open: int = 0
) -> dict[str, object]:
    """The body of a webhook's request. Its text is a heading, and a code block against markup."""
    lines = [one_line(_LINES[one.state].format(one).translate(WITHOUT_MARKUP)) + "\n" for one in events]
    shown = sum(length < TEXT_MAX for length in accumulate(map(len, lines)))
    omitted = len(lines) - shown + dropped
    text = "".join(lines[:shown]) + (f"and {omitted} more. Run: idunno status\n" if omitted else "")
    text = f"idunno cluster {cluster[:8]}\n```\n{text}(from {sender})\n```"
    return {
        "text": text,
        "parse": "none",
        "cluster": cluster,
        "sender": sender,
        "events": events,
        "dropped": dropped,
        "open": still_open,
    }
