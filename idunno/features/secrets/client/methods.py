"""Client methods for secrets."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from idunno.base.errors import DeadlineExceeded, ModelFailed
from idunno.base.text import some_of
from idunno.client.connection.base import DEPLOY_S, Base, Deadline, log, new_request
from idunno.features.secrets import api
from idunno.features.secrets.api import SecretInfo
from idunno.models.hosted.variables import check_name, checked_variables
from idunno.wire.calls import Empty

POLL_S: Final = 0.25


class Secrets(Base):
    async def set_secret(self, name: str, value: str, *, told: Callable[[str], None] | None = None) -> None:
        """Store a secret of yours, and wait until the processes that use it have restarted.

        `deploy(..., secrets=[name])` passes it as an environment variable. `told` gets notices.
        Raises InvalidArgument, and ModelFailed if a model does not load with the new value: that
        is stored all the same, and the model serves with the earlier one.

        >>> await cluster.set_secret("API_TOKEN", "correct horse")
        """
        from idunno.features.stops.client import reporting_kills

        checked_variables({name: value})
        await self._call(api.SET_SECRET, api.PutSecret(name, value, new_request()))
        await _warn_of_copies(self, name, f"--secret {name}", told or log.warning)
        ask = partial(self._call, api.RESTARTS, api.AskRestarts(name))
        async with reporting_kills(self, "", told or log.warning):
            failure = await wait_for_restarts(ask, self._deadline(DEPLOY_S), f"{name} is set", told or log.info)
        if failure:
            raise ModelFailed(
                f"{name} is set, but {failure}; set a value that works, because a node that restarts "
                "has only the new one"
            )

    async def secrets(self) -> list[SecretInfo]:
        """List your secrets, without their values.

        >>> [secret.name for secret in await cluster.secrets()]
        """
        return (await self._call(api.SECRETS, Empty())).secrets

    async def remove_secret(self, name: str, *, force: bool = False) -> None:
        """Remove a secret of yours.

        Raises NotFound, and Conflict if a running version uses it. With `force`, that version
        fails until it gets the secret again.

        >>> await cluster.set_secret("API_TOKEN", "correct horse")
        >>> await cluster.remove_secret("API_TOKEN")
        """
        await _warn_of_copies(self, name, f"--unset secret.{name}", log.warning)
        await self._call(api.REMOVE_SECRET, api.DropSecret(check_name(name), new_request(), force))


async def wait_for_restarts(
    ask: Callable[[], Awaitable[api.Restarts]], deadline: Deadline, done: str, told: Callable[[str], None]
) -> str:
    """Wait until all processes have new values. Returns why one has not, or "". `done`: the change,
    for the error. Raises DeadlineExceeded, and ModelFailed if only a disk delays them."""
    restarts = await ask()
    if restarts.pending:
        told(f"restarting {some_of(restarts.pending)}")
    while restarts.pending and not restarts.failed:
        if deadline.remaining_s <= POLL_S:
            raise DeadlineExceeded(f"{done}, and the restart of {some_of(restarts.pending)} continues")
        await asyncio.sleep(POLL_S)
        restarts = await ask()
    if restarts.delayed and restarts.delayed == restarts.failed:
        raise ModelFailed(f"{done}, but {restarts.delayed[0]}")
    return restarts.failed[0] if restarts.failed else ""


async def _warn_of_copies(client: Base, name: str, option: str, told: Callable[[str], None]) -> None:
    for secret in (await client._call(api.SECRETS, Empty())).secrets:
        if secret.name == name and secret.copies:
            told(
                f"the copy of {name} in {some_of(secret.copies)} is unchanged: "
                f"`idunno config {secret.copies[0]} {option}` changes it"
            )
