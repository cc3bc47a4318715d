"""Finds the region of a bucket that has refused a request for another one."""

from __future__ import annotations

import http.client
import re
import ssl
import urllib.request
from typing import Final

from idunno.plugins.connectors.s3.settings import Settings

ASK_S: Final = 5.0
_REGION: Final = re.compile(r"[A-Za-z0-9_-]{1,63}")
"""It becomes part of a host name."""
_IN_ERROR: Final = re.compile(rf"<Region>({_REGION.pattern})</Region>")


def find_region(bucket: str, settings: Settings, refusal: str) -> str | None:
    """`refusal` is obstore's error, which has the response's body at most. The header with the
    region also comes with the response to a HeadBucket without credentials. This blocks."""
    if named := _IN_ERROR.search(refusal):
        return named[1]
    server = settings.endpoint or f"https://s3.{settings.region}.amazonaws.com"
    try:
        with _opener(settings).open(
            urllib.request.Request(f"{server}/{bucket}", method="HEAD"), None, ASK_S
        ) as response:
            region: str = response.headers.get("x-amz-bucket-region", "")
    except OSError, ValueError, http.client.HTTPException:
        return None  # the caller reports the refusal
    return region if _REGION.fullmatch(region) else None


def _opener(settings: Settings) -> urllib.request.OpenerDirector:
    """It follows no redirect, and takes any status as a response."""
    context = ssl.create_default_context()
    if settings.certificates:
        context.load_verify_locations(cadata=settings.certificates)
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.ProxyHandler())
    opener.add_handler(urllib.request.HTTPHandler())
    opener.add_handler(urllib.request.HTTPSHandler(context=context))
    return opener
