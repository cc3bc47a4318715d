# `idunno.connect_async`: the client for asyncio programs. sync.py mirrors it.
#
# Rule 1: each group of methods extends Base, and no other group. Groups share functions that take
#         a Base. Only `apply` and `export` use the whole client.
# Rule 2: what reads models, projects, tables and cluster files is imported on use. It would slow
#         every command.
from __future__ import annotations

import asyncio
import contextlib
import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Deadline, log
from idunno.client.connection.locate import Place, locate
from idunno.client.connection.session import Dial, Session
from idunno.client.declarations.steps import Change
from idunno.client.groups import Client
from idunno.client.jobs.jobs import Job
from idunno.wire.connection import mtu_probing_s

CONNECT_S: Final = 10.0
"""The timeout for reaching the first node: enough for three silent endpoints and one that
responds."""

MEMBERS_S: Final = 0.5
"""The timeout for listing the members, which the `repr` of a Cluster shows."""

__all__ = ["Cluster", "Job", "connect_async", "open_cluster"]


class Cluster(Client):
    """A connection to a cluster that survives node failures, from `idunno.connect_async`.

    Use it with `async with`, or call `close` at the end.
    """

    _closed = False

    def __repr__(self) -> str:
        """The last known state of the cluster. This sends no request."""
        if self._closed:
            return "<Cluster closed>"
        members = sum(self._nodes.values()) - self._nodes.get("left", 0)
        nodes = members or len(self.session.place.endpoints)
        text = f"<Cluster {nodes} node{'s' if nodes != 1 else ''}"
        if members > (active := self._nodes.get("active", 0)):
            text += f", {active} active"
        return f"{text}, scheduler {self._scheduler}>" if self._scheduler else f"{text}>"

    async def apply(
        self,
        path: str | os.PathLike[str],
        *,
        prune: bool = False,
        dry_run: bool = False,
        keep_owner: bool = False,
        yes: bool = False,
        agreed: Callable[[list[Change]], bool] | None = None,
        told: Callable[[str], None] | None = None,
    ) -> list[Change]:
        """Change the cluster to match a TOML file, and return the changes.

        The file has models, applications, streams, locations and schedules. This is idempotent,
        and resumes nothing that is paused. `prune` also removes those of yours that the file does
        not name. Nothing changes with `dry_run`, or if `agreed(changes)` returns False.
        `keep_owner` and `yes` are as in `deploy`. `told` is called with why a model from MLflow, or
        with `canary` or `strict`, is not deployed; by default that is logged. Raises
        InvalidArgument, OSError, and what `deploy` and `set_application` raise.

        >>> await cluster.export("cluster.toml")
        >>> await cluster.apply("cluster.toml", dry_run=True)
        """
        from idunno.client.declarations import applying

        steps = await applying.steps_to(
            self, Path(path), prune=prune, keep_owner=keep_owner, told=told or log.warning, yes=yes
        )
        changes = [step.change for step in steps]
        if (agreed is None or agreed(changes)) and not dry_run:
            if taken := [f"{one.name} from {one.taken_from}" for one in changes if one.taken_from]:
                self._confirm(f"take {some_of(taken)}, which `--keep-owner` avoids", yes=yes)
            for step in steps:
                await step.do()
        return changes

    async def export(
        self, path: str | os.PathLike[str] | None = None, *, models: str | os.PathLike[str] | None = None
    ) -> str:
        """Return the models, applications, streams, locations and schedules as TOML, for `apply`.

        It is also written to `path`, if given. With `models`, the model files are fetched into that
        folder, for use in another cluster. Versions start at 1 there, so an application that would
        then name other versions is commented out. Comments at the end name what the file cannot
        declare, such as owners, rollouts and drift references. Raises OSError.

        >>> text = await cluster.export()
        """
        from idunno.client.declarations import exporting

        return await exporting.export(self, path, models)

    async def close(self) -> None:
        """Close the connection. `async with` does this automatically.

        >>> await cluster.close()
        """
        self._closed = True
        await self.session.close()

    async def __aenter__(self) -> Cluster:
        return self

    async def __aexit__(self, *about: object) -> None:
        await self.close()


async def connect_async(where: str | Path | None = None, *, timeout_s: float | None = None) -> Cluster:
    """Connect to a cluster, for programs with asyncio.

    `where` is the directory of an `idunno up`, or HOST:PORT after `idunno login`. The default
    is $IDUNNO_LOGIN, then $IDUNNO_CLUSTER, the local cluster, and the only login. `timeout_s`
    applies to every call; without it, each kind of call has its own timeout.

    Raises Unavailable (there is no cluster, or no node responds), Unauthenticated.

    >>> async with await idunno.connect_async("192.168.1.10:7400") as cluster:
    ...     print(await cluster.members())
    """
    from idunno.client.connection.dial import dialer

    place = locate(where, os.environ)
    cluster = await open_cluster(place, dialer(place), timeout_s=timeout_s)
    cluster._may_build = True
    with contextlib.suppress(IdunnoError):  # the first request will report any problem
        await cluster._list_members(Deadline(MEMBERS_S, MEMBERS_S), states_only=True)
    return cluster


async def open_cluster(
    place: Place, dial: Dial, *, timeout_s: float | None = None, rng: random.Random | None = None
) -> Cluster:
    """Create a Cluster that connects to its endpoints with `dial`."""
    from idunno.sdfs.client.file_client import FileClient

    rng = rng or random.Random()
    session = Session(place, dial, rng)
    try:
        connect_s = CONNECT_S + mtu_probing_s()
        await session.connect(min(connect_s, timeout_s) if timeout_s is not None else connect_s)
    except BaseException:
        await session.close()
        raise
    files = FileClient(session.caller, offload=asyncio.to_thread, rng=rng, waits=session.log_waiting)
    return Cluster(session, files, timeout_s)
