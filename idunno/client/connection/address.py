# What a pickled client holds, and how another process or machine finds the cluster by it.
#
# Rule 1: an address has no key, certificate or token. Each process uses its own login.
# Rule 2: on another machine the same directory or port may belong to another cluster, so the
#         cluster's id decides.
from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from idunno.base.errors import IdunnoError, Incompatible, Unauthenticated, Unavailable
from idunno.base.ids import LOGIN_VARIABLE
from idunno.client.connection.base import Base
from idunno.client.connection.locate import Place, SocketEndpoint, home, locate, logins
from idunno.coordinator.api import HELLO, Hello


@dataclass(frozen=True, slots=True)
class Address:
    where: str  # HOST:PORT, or an absolute directory
    cluster: str  # its id; "": the node did not know it yet
    timeout_s: float | None


async def address_of(client: Base) -> Address:
    return Address(_absolute(client.session.place), (await client._call(HELLO, Hello())).cluster, client._timeout_s)


def _absolute(place: Place) -> str:
    return os.path.abspath(place.where) if isinstance(place.endpoints[0], SocketEndpoint) else place.where


async def reconnect[Client: Base](address: Address, connect: Callable[[str], Awaitable[Client]]) -> Client:
    """Connect by `address.where`, or else by any login of this user to that cluster. Raises
    Unauthenticated if there is neither, Unavailable, Incompatible."""
    try:
        return await _checked(address, await connect(address.where))
    except (Unavailable, Unauthenticated, Incompatible) as error:
        other = _other_login(address, error)
    return await _checked(address, await connect(other))


def _other_login(address: Address, error: IdunnoError) -> str:
    """Where else the cluster is reached. Raises `error` if the login is not what is missing."""
    if LOGIN_VARIABLE in os.environ:
        return locate(None, os.environ).where
    own = [login.address for login in logins(home(os.environ)) if login.cluster == address.cluster]
    if own and own[0] != address.where:
        return own[0]
    if own or (isinstance(error, Unavailable) and os.path.isdir(address.where)):
        raise error
    raise Unauthenticated(
        f"{socket.gethostname()} has no login to the cluster in {home(os.environ)}, and a pickled client carries none: "
        "run `idunno login HOST:PORT --token TOKEN` there, or set $IDUNNO_HOME or $IDUNNO_LOGIN; "
        f"see `idunno docs spark-dask-ray` ({error})"
    ) from None


async def _checked[Client: Base](address: Address, client: Client) -> Client:
    try:
        found = (await address_of(client)).cluster
        if found and address.cluster not in ("", found):
            raise Incompatible(f"here {client.session.place.where} is another cluster")
    except BaseException:
        await client.session.close()
        raise
    return client
