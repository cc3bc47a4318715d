"""Finds out whether an app rejects the host names at which it is served.

Frameworks check the host before they route, so the request is for a path that no handler has.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from idunno.ipc import refusals
from idunno.models.hosted import link_advice
from idunno.runtimes.web.common.responses import Response
from idunno.runtimes.web.common.route import ask
from idunno.runtimes.web.common.running import RunningApp
from idunno.sandbox.child import restrictions

PATH: Final = "/idunno-host-check"
REJECTIONS: Final = (400, 403, 421)
USUAL_HOSTS: Final = ("127.0.0.1", "localhost")
DJANGO: Final = "Django's ALLOWED_HOSTS"
_SETTINGS: Final = {
    b"DisallowedHost": DJANGO,
    b"Bad Request (400)": DJANGO,
    b" is not trusted": "Flask's TRUSTED_HOSTS",
    b"Invalid host header": "the allowed_hosts of TrustedHostMiddleware",
}
"""By the text of their responses."""
_ANY_SETTING: Final = "its allowed hosts, such as Django's ALLOWED_HOSTS or Flask's TRUSTED_HOSTS"


def may_check_hosts(app: object) -> bool:
    """For an app in this process. Others are spared the requests."""
    config = getattr(app, "config", None)
    has_setting = isinstance(config, Mapping) and bool(config.get("TRUSTED_HOSTS"))
    return has_setting or "django.http" in sys.modules or "starlette.middleware.trustedhost" in sys.modules


def report_rejected_hosts(app: RunningApp) -> None:
    """The deploy shows the report, and so does `idunno models` as long as this process runs."""
    if restrictions.own_folder and (advice := rejected_hosts(app, link_advice.current.served_at)).text:
        with suppress(OSError):  # the disk is full
            refusals.append(restrictions.own_folder, advice)
        sys.stderr.write(f"warning: {advice.text}\n")


def rejected_hosts(app: RunningApp, hosts: Sequence[str]) -> link_advice.Advice:
    """Empty if the app accepts them all."""
    rejected: dict[str, Response] = {}
    for host in hosts:
        response = ask(app, "OPTIONS", PATH, name=host)
        if not response.status:  # it is silent, so the next one would wait as long
            break
        if response.status in REJECTIONS:
            rejected[host] = response
    setting = next((name for one in rejected.values() for text, name in _SETTINGS.items() if text in one.body), "")
    if not rejected or not (setting or _accepts_any(app, [*hosts, *USUAL_HOSTS])):
        return link_advice.Advice()  # it may reject the request for another reason
    fix = f"add {'them' if len(rejected) > 1 else 'it'} to {setting or _ANY_SETTING}"
    allowable = [host for host in rejected if setting != DJANGO or "_" not in host]
    if len(allowable) < len(rejected):
        fix = f"{DJANGO} can have no name with an underscore, so deploy it under a name without one"
    text = f"the app rejects all requests for {' and '.join(rejected)}, where it is served: {fix}"
    return link_advice.Advice(text, subject=",".join(allowable), rejects_hosts=True)


def _accepts_any(app: RunningApp, hosts: Sequence[str]) -> bool:
    return any(ask(app, "OPTIONS", PATH, name=host).status not in (0, *REJECTIONS) for host in dict.fromkeys(hosts))
