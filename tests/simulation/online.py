# Users who send online predictions and streams with the shipped client, and the world in which
# they do so under faults and rolling deploys.
#
# Rule 1: a response belongs to its request, and to a version that has served.
# Rule 2: a stream is a prefix of the model's chunks, and is reported complete only if it is whole.
# Rule 3: once the faults have ended, every node serves the current version.
# Rule 4: the model closes a stream within CLOSED_S after its client has gone, and within
#         CLOSED_AT_ONCE_S if there is no fault.
from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Final, TextIO

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.ids import Index
from idunno.client.serving.predictions import Predictions
from idunno.gateway.inference.core.calls import PAUSE_S
from idunno.node.node import Node
from tests.simulation.clients import Client
from tests.simulation.fakes.models import BROKEN
from tests.simulation.fakes.requests import EXPIRE_S, Generated, answer_to, chunks_of
from tests.simulation.machine import Machine
from tests.simulation.scenario import Cluster, Report, make, report_of
from tests.simulation.world import World

MODEL: Final = "online"
WORKERS: Final = 2
"""Fewer than the nodes, so that requests need relays and peer links."""
TIMEOUT_S: Final = 5.0
"""For a prediction, and for each chunk."""
CLOSED_S: Final = 2 * TIMEOUT_S + PAUSE_S + EXPIRE_S + 15.0
"""The time that a step names, the process's check, and 15 s for a step that faults have delayed."""
CLOSED_AT_ONCE_S: Final = 1.0
RECOVERED_S: Final = 30.0
"""After the cluster is healthy: for models to be loaded, and circuit breakers to close."""
PROCESS_FAULTS: Final = (Machine.kill_gateway, Machine.kill_model, Machine.unload_models)
KINDS: Final = [
    *("kill", "power", "stop", "freeze", "drift"),
    *("partition", "one_way", "protocol", "loss", "delay", "reset", "slow_reader"),
]
"""The default: the faults that a request can notice."""


class OnlineChecks:
    """What the users of one world have to compare their responses with."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.served: set[int] = set()
        """The versions that any node's registry has named as the serving one."""
        self.gone: dict[bytes, float] = {}
        """When the client of each stream left it, by its input."""
        world.on_applied.append(self._applied)

    def open_streams(self) -> list[Generated]:
        return [one for one in self._generated() if one.closed_s is None and one.process.is_alive]

    async def streams_close(self) -> None:
        """Call this when all clients have gone."""
        world = self.world
        if still_open := self.open_streams():
            await asyncio.sleep(max(self.gone[one.content] for one in still_open) + CLOSED_S - world.scheduler.now)
        late = [one for one in self._generated() if (one.closed_s or 0.0) > self.gone[one.content] + CLOSED_S]
        for one in self.open_streams() + [one for one in late if one.process.is_alive]:
            world.found(f"stream {one.content!r} is open {CLOSED_S:g} s after its client has gone")

    def _generated(self) -> list[Generated]:
        return [one for machine in self.world.by_id.values() for one in machine.generated]

    def _applied(self, machine: Machine, node: Node, index: Index, payload: bytes) -> None:
        if (record := node.machine.registry.find(MODEL)) is not None:
            self.served.add(record.version)


class OnlineUser:
    def __init__(self, client: Client, checks: OnlineChecks) -> None:
        self._client, self._checks, self._rng = client, checks, client.rng
        self._found, self._count = client.world.found, client.promises.count

    async def send_predictions(self) -> None:
        while not self._client.stopping:
            await asyncio.sleep(self._rng.random())
            await asyncio.gather(*(self.predict() for _ in range(self._rng.choice([1, 1, 5]))))  # for batches

    async def send_streams(self) -> None:
        while not self._client.stopping:
            await asyncio.sleep(0.3 * self._rng.random())
            leave_after = self._rng.choice([None, None, self._rng.randrange(1, 10)])
            await self.stream(self._text(), leave_after, self._rng.choice([0.0, 0.0, 0.1]))

    async def predict(self) -> int | None:
        """The version that responded. None: the request failed."""
        row = [self._rng.getrandbits(48)]
        try:
            prediction = await self._api().predict(MODEL, row)
        except IdunnoError as error:
            return self._failed("prediction", error)
        wanted = [[answer_to(msgspec.json.encode(row)), prediction.version]]
        if [output[:2] for output in prediction.outputs] != wanted:
            self._found(f"request {row} has the response of another request or version: {prediction}")
        self._succeeded("prediction", prediction.version)
        return prediction.version

    async def stream(self, text: str, leave_after: int | None = None, pause_s: float = 0.0) -> int | None:
        """The version that streamed. None: the stream failed."""
        content, chunks = msgspec.json.encode([text]), list[list[int]]()
        try:
            async with aclosing(self._api().stream(MODEL, text)) as stream:
                async for chunk in stream:
                    chunks.append(chunk)
                    if chunks != chunks_of(content, chunks[0][1])[: len(chunks)]:
                        self._found(f"stream {text} is not a prefix of the model's chunks: {chunks}")
                    if len(chunks) == leave_after:
                        self._succeeded("stream left", chunks[0][1])
                        return chunks[0][1]
                    await asyncio.sleep(pause_s)
        except IdunnoError as error:
            return self._failed("stream broken" if chunks else "stream", error)
        finally:
            self._checks.gone[content] = self._client.world.scheduler.now
        if not chunks or chunks != chunks_of(content, chunks[0][1]):
            self._found(f"stream {text} is reported complete after only {len(chunks)} chunks")
            return None
        self._succeeded("stream", chunks[0][1])
        return chunks[0][1]

    async def verify(self, version: int) -> None:
        """Rule 3, and rule 4 without faults."""
        name, loop = self._client.name, self._client.loop
        ends_s = loop.time() + RECOVERED_S
        while loop.time() < ends_s:
            if await self.predict() == version:
                break
            await asyncio.sleep(0.5)
        left = self._text()
        versions = [await self.predict(), await self.stream(self._text()), await self.stream(left, leave_after=1)]
        if versions != [version] * 3:
            self._found(f"{name} gets versions {versions} after the faults have ended, and {version} serves")
        await asyncio.sleep(CLOSED_AT_ONCE_S)
        if any(left.encode() in one.content for one in self._checks.open_streams()):
            self._found(f"stream {left} is open {CLOSED_AT_ONCE_S:g} s after its client has gone, without a fault")

    def _api(self) -> Predictions:
        return Predictions(self._client.session, self._client.files, TIMEOUT_S)

    def _text(self) -> str:
        return f"{self._rng.getrandbits(64):016x}"

    def _succeeded(self, what: str, version: int) -> None:
        self._count(what)
        if version not in self._checks.served:
            self._found(f"a {what} comes from version {version}, which has never served")

    def _failed(self, what: str, error: IdunnoError) -> None:
        self._count(f"{what}: {error.code}")
        self._client.world.trace.tell(f"{what} failed", client=self._client.name, error=str(error)[:300])
        if error.code in ("internal", "malformed", "invalid-argument"):
            self._found(f"a valid {what} fails with {error.code}: {error}")


async def _deploy(client: Client) -> None:
    """New versions, broken ones and rollbacks."""
    while not client.stopping:
        await asyncio.sleep(4.0 * client.rng.random())
        if (chance := client.rng.random()) < 0.25:
            await client.rollback(MODEL)
        else:
            await client.deploy(MODEL, BROKEN if chance < 0.4 else b"weights", WORKERS)


async def _end_processes(
    cluster: Cluster, seconds: float, faults: Sequence[Callable[[Machine], None]], every_s: float
) -> None:
    world, rng = cluster.world, cluster.faults.rng
    ends_s = world.scheduler.now + seconds
    while world.scheduler.now < ends_s:
        await asyncio.sleep(rng.expovariate(1.0 / every_s))
        for machine in cluster.faults.some([]):
            fault = rng.choice(faults)
            assert machine.loop is not None
            world.trace.tell(fault.__name__.replace("_", " "), machine=machine.name)
            machine.loop.call_soon(fault, machine)


def online_world(
    seed: int | str,
    *,
    nodes: int = 4,
    seconds: float = 12.0,
    kinds: list[str] | None = None,
    process_faults: Sequence[Callable[[Machine], None]] = PROCESS_FAULTS,
    every_s: float = 1.5,
    wait_for_expiry: bool = True,
    watch: bool = False,
    trace: TextIO | None = None,
) -> Report:
    """One world, with a user at each node. `wait_for_expiry`: stay until the streams that faults
    have orphaned are closed. Raises AssertionError with the end of its story."""
    cluster = make(f"online {seed}", nodes, watch=watch, clients=1, gateways=True)
    cluster.world.trace.file, kinds = trace, KINDS if kinds is None else kinds
    checks, deployer = OnlineChecks(cluster.world), cluster.clients[0]
    clients = [Client(cluster.world, 10 + one.number, cluster.promises, [one]) for one in cluster.world.machines]
    users = {client: OnlineUser(client, checks) for client in clients}

    async def story(world: World) -> None:
        world.start()
        await world.has_leader()
        await world.add_admin()
        assert await deployer.inside(lambda: deployer.deploy(MODEL, b"weights", WORKERS))
        deployer.begin(lambda: _deploy(deployer))
        for client, user in users.items():
            client.begin(user.send_predictions)
            client.begin(user.send_streams)
        await asyncio.gather(
            cluster.faults.storm(seconds, kinds, every_s) if kinds else asyncio.sleep(seconds),
            _end_processes(cluster, seconds, process_faults, every_s) if process_faults else asyncio.sleep(seconds),
        )
        for client in clients:
            client.stopping = True
        await cluster.end()
        for client in clients:
            await client.finish()
        version = await _settled_version(world)
        await asyncio.gather(*(one.inside(functools.partial(user.verify, version)) for one, user in users.items()))
        if wait_for_expiry:
            await checks.streams_close()

    cluster.world.run(story, limit_s=seconds + 600.0)
    return report_of(cluster)


async def _settled_version(world: World) -> int:
    """The version that serves when no deploy is in progress any more."""
    node = (await world.has_leader()).node
    assert node is not None
    registry = node.machine.registry
    await world.until(lambda: getattr(registry.pending(MODEL), "state", "failed") == "failed", "the last deploy", 60)
    await world.until(lambda: registry.get(MODEL).state == "deployed", "a version that serves", 60)
    return registry.serving(MODEL).version
