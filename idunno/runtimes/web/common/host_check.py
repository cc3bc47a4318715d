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
from idunno.runtimes.web.common.route import ask
from idunno.runtimes.web.common.running import RunningApp
from idunno.sandbox.child import restrictions

PATH: Final = "/idunno-host-check"
WRONG_HOST: Final = (400, 403, 421)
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


def check_hosts(app: RunningApp, loaded: object = None) -> None:
    """The deploy shows the report, and so does `idunno models` as long as this process runs.
    `loaded`: the app's object, if it is in this process."""
    if restrictions.own_folder and (advice := rejected_hosts(app, link_advice.current.served_at, loaded)).text:
        with suppress(OSError):  # the disk is full
            refusals.append(restrictions.own_folder, advice)
        sys.stderr.write(f"warning: {advice.text}\n")


def rejected_hosts(app: RunningApp, hosts: Sequence[str], loaded: object = None) -> link_advice.Advice:
    """Empty if the app accepts them all. One in this process is asked only if it has a check."""
    setting, rejected = DJANGO, [host for host in hosts if loaded is not None and _django_rejects(host)]
    config = getattr(loaded, "config", None)
    has_setting = isinstance(config, Mapping) and config.get("TRUSTED_HOSTS")
    if not rejected and (loaded is None or has_setting or "starlette.middleware.trustedhost" in sys.modules):
        setting, rejected = _rejected_in_requests(app, hosts)
    if not rejected:
        return link_advice.Advice()
    fix = f"add {'them' if len(rejected) > 1 else 'it'} to {setting}"
    allowable = [host for host in rejected if setting != DJANGO or "_" not in host]
    if allowable != rejected:
        fix = f"{DJANGO} can have no name with an underscore, so deploy it under a name without one"
    text = f"the app rejects all requests for {' and '.join(rejected)}, where it is served: {fix}"
    return link_advice.Advice(text, subject=",".join(allowable), rejects_hosts=True)


def _django_rejects(host: str) -> bool:
    """A request would wait for the import of all views, and Django mails rejections to admins."""
    if not {"django.core.wsgi", "django.core.asgi"} & sys.modules.keys():
        return False
    request, settings = sys.modules["django.http"].HttpRequest(), sys.modules["django.conf"].settings
    request.META["HTTP_HOST"] = host
    try:
        if settings.configured and "CommonMiddleware" in str(settings.MIDDLEWARE):  # it checks every request
            request.get_host()
    except sys.modules["django.core.exceptions"].DisallowedHost:
        return True
    return False


def _rejected_in_requests(app: RunningApp, hosts: Sequence[str]) -> tuple[str, list[str]]:
    """The setting, and the hosts that it lacks."""
    bodies = {}
    for host in hosts:
        response = ask(app, "OPTIONS", PATH, name=host)
        if not response.status:  # it is silent, so the next one would wait as long
            break
        if response.status in WRONG_HOST:
            bodies[host] = response.body
    setting = next((name for body in bodies.values() for text, name in _SETTINGS.items() if text in body), "")
    # An app that takes no host at all may reject the request for another reason.
    others = (ask(app, "OPTIONS", PATH, name=host).status for host in {*hosts, *USUAL_HOSTS} - bodies.keys())
    is_certain = bodies and (setting or any(status not in (0, *WRONG_HOST) for status in others))
    return setting or _ANY_SETTING, list(bodies) if is_certain else []
