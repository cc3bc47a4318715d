"""Reads the host names of a web app, for the client's other methods."""

from __future__ import annotations

from idunno.client.connection.base import Base
from idunno.features.domain.api import HOSTS, Hosts
from idunno.scheduler.api.calls import ByModel


async def hosts_of(client: Base, model: str) -> Hosts:
    """Empty without a domain. The model "" has the domain's own host."""
    return await client._call(HOSTS, ByModel(model))
