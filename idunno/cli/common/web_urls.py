"""Finds the URLs of a web app."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from idunno.client.api import Cluster


async def web_urls(cluster: Cluster, model: str, kind: str) -> list[str]:
    """Its own addresses, and /web/NAME/ at one node. Empty for another kind of model."""
    from idunno.models.hosted.web import WEB

    members = await cluster.members() if kind == WEB else []
    shared = [f"{url}/web/{model}/" for member in members for url in member.urls.get("", ())]
    shared.sort(key=lambda url: not url.startswith("https:"))  # first those that other machines reach
    return [*dict.fromkeys(f"{url}/" for member in members for url in member.urls.get(model, ())), *shared[:1]]
