"""Decides whether a public address serves the model that has its name now."""

from __future__ import annotations

from idunno.gateway.inference.core.request import ModelRoute
from idunno.models.hosted.web import WEB


def why_not_public(route: ModelRoute | None, owner: str) -> str:
    """Empty if it is a web app of `owner`, or one that an admin has transferred from `owner`."""
    if route is None or owner in route.public_owners:
        return why_no_app(route)
    if route.public_owners:
        return f"the model belongs to {route.public_owners[-1]}"
    return "the model was transferred, and its owner has not deployed the serving version"


def why_no_app(route: ModelRoute | None) -> str:
    """Empty if it is a web app that takes requests, or may turn out to be one."""
    if route is None:
        return "there is no such model"
    if route.is_unloaded:
        return "the model is unloaded"
    return "" if route.signature is None or route.signature.kind == WEB else "the model is not a web app"
