# A cluster of fake nodes: real calls and streams in one process,
# handlers with a dict behind them.
from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from idunno.base.errors import Conflict, ConnectionLost, IdunnoError, NotFound, Unavailable
from idunno.base.ids import BlockId, NodeId
from idunno.client.api import Cluster, open_cluster
from idunno.client.connection.locate import Endpoint, Place, SocketEndpoint
from idunno.client.connection.session import Dial, Link
from idunno.coordinator import api as coordinator
from idunno.features.accuracy import api as accuracy
from idunno.features.config.api import GET_CONFIG, StoredConfig
from idunno.features.dashboard import api as dashboard
from idunno.features.discarded import api as discarded
from idunno.features.domain.api import HOSTS, Hosts
from idunno.features.drift import api as quality
from idunno.features.execution.api import MODEL_PARTS, ModelParts
from idunno.features.footprints.api import FOOTPRINTS, Footprints
from idunno.features.locations.api import LOCATIONS, LocationList
from idunno.features.network.api import CHECK_PORTS, PortRefusals
from idunno.features.owners import api as owners
from idunno.features.schedules.api import SCHEDULES, ScheduleList
from idunno.features.streams import api as streams
from idunno.features.training import api as training
from idunno.features.volumes import api as volumes
from idunno.grep import messages as grep
from idunno.node.system.context import NodeContext
from idunno.scheduler.api import applications, canary
from idunno.scheduler.api import calls as scheduler
from idunno.scheduler.api.containers import CHECK_IMAGE_ROOM
from idunno.scheduler.api.processes import PROCESS_ENDS, ProcessEnds
from idunno.sdfs.core import api as sdfs
from idunno.wire.calls import Actor, Call, Empty, Method, Peer, Role, pack
from idunno.wire.rpc import LocalCaller, Server

CREATED = "2026-11-20T12:00:00.000Z"
N1, N2 = NodeId("0" * 15 + "1"), NodeId("0" * 15 + "2")
ME = Peer(Actor("alice", Role.ADMIN), local=True)


@dataclass
class Stored:
    version: int
    content: bytes


@dataclass
class World:
    """What all fake nodes share: a cluster without replication."""

    files: dict[str, list[Stored]] = field(default_factory=dict)
    trash: dict[str, list[Stored]] = field(default_factory=dict)
    blocks: dict[BlockId, bytes] = field(default_factory=dict)
    models: dict[str, scheduler.ModelInfo] = field(default_factory=dict)
    jobs: dict[str, scheduler.JobInfo] = field(default_factory=dict)
    outputs: dict[str, list[scheduler.OutputInfo]] = field(default_factory=dict)
    submitted: list[scheduler.Submit] = field(default_factory=list)
    requests: list[tuple[str, str, Any]] = field(default_factory=list)  # (node, method, request)
    turns: scheduler.Turns | None = None
    trouble: Callable[[str, str], IdunnoError | None] = lambda node, method: None
    after: Callable[[str], None] = lambda method: None  # runs when a request was served, before its answer
    hold: Callable[[str], Awaitable[None]] | None = None  # the same, and the answer waits for it
    down: set[str] = field(default_factory=set)
    closed: dict[str, IdunnoError] = field(default_factory=dict)  # what nodes tell who knocks
    lost: set[str] = field(default_factory=set)  # nodes whose answers get lost, once
    model_story: list[scheduler.ModelInfo] = field(default_factory=list)  # what polls see, one after another
    job_story: list[scheduler.JobInfo] = field(default_factory=list)
    log_lines: list[grep.Line] = field(default_factory=list)
    lost_files: list[str] = field(default_factory=list)
    recovering: int = 0  # so many questions are asked before the scheduler knows who has what

    def put(self, name: str, content: bytes) -> int:
        versions = self.files.setdefault(name, [])
        versions.append(Stored(len(versions) + 1, content))
        return len(versions)

    def expect(self, name: str, if_version: int | None) -> None:
        current = self.files[name][-1].version if name in self.files else 0
        if if_version is not None and if_version != current:
            raise Conflict(f"{name} is at version {current}, the put wanted version {if_version}")

    def asked(self, method: str) -> list[Any]:
        return [request for _, name, request in self.requests if name == method]

    def newest(self, name: str) -> Stored:
        if name not in self.files:
            raise NotFound(f"no file {name}: see `idunno ls`")
        return self.files[name][-1]


class FakeNode:
    """One node's handlers over the shared world."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name = world, name
        self.server = Server(lambda _: ME, name=name)
        for method, handler in HANDLERS:
            self._register(method, handler)

    def _register(self, method: Method[Any, Any], handler: Callable[[World, Any], Any]) -> None:
        async def serve(call: Call[Any]) -> Any:
            self.world.requests.append((self.name, method.name, call.request))
            trouble = self.world.trouble(self.name, method.name)
            if trouble is not None:
                raise trouble
            answer = handler(self.world, call)
            if hasattr(answer, "__await__"):
                answer = await answer
            self.world.after(method.name)
            if self.world.hold is not None:
                await self.world.hold(method.name)
            if self.name in self.world.lost:
                self.world.lost.discard(self.name)
                raise ConnectionLost(f"{self.name}: the connection broke before the answer")
            return answer

        self.server.register(method, serve)


class FakeCluster:
    def __init__(self, nodes: int = 2) -> None:
        self.world = World()
        self.names = [f"n{i + 1}" for i in range(nodes)]
        self.place = Place(
            "/fake", tuple(SocketEndpoint(Path(n), n) for n in self.names), "run `idunno up --dir /fake`"
        )
        self.dialled: list[str] = []

    def dial(self) -> Dial:
        nodes = {name: FakeNode(self.world, name) for name in self.names}

        async def dial(endpoint: Endpoint, timeout_s: float) -> Link:
            self.dialled.append(endpoint.label)
            if endpoint.label in self.world.closed:
                raise self.world.closed[endpoint.label]
            if endpoint.label in self.world.down:
                raise Unavailable(f"cannot reach {endpoint.label}: Connection refused; is the node running?")
            return LocalCaller(nodes[endpoint.label].server, ME)

        return dial

    async def connect(self, timeout_s: float | None = None) -> Cluster:
        return await open_cluster(self.place, self.dial(), timeout_s=timeout_s, rng=random.Random(1))


# -- handlers --------------------------------------------------------------------------------------


def _info(name: str, stored: Stored, *, blocks: list[sdfs.BlockCopies]) -> sdfs.FileInfo:
    small = len(stored.content) <= 4096
    return sdfs.FileInfo(
        name, stored.version, len(stored.content), CREATED, "alice", blocks, stored.content if small else None
    )


def _blocks_of(world: World, content: bytes) -> list[sdfs.BlockCopies]:
    from blake3 import blake3

    pieces = [content[i : i + 8 * 1024 * 1024] for i in range(0, len(content), 8 * 1024 * 1024)] or [b""]
    found = []
    for piece in pieces:
        block = BlockId(blake3(piece).hexdigest())
        world.blocks[block] = piece
        found.append(sdfs.BlockCopies(block, len(piece), [N1, N2]))
    return found


def _put_answer(name: str, version: int, size: int, blocks: int) -> sdfs.PutResponse:
    return sdfs.PutResponse(name, version, size, blocks, ["n1", "n2"], False, 2)


def _put_small(world: World, call: Call[sdfs.PutSmallFile]) -> sdfs.PutResponse:
    world.expect(call.request.name, call.request.if_version)
    version = world.put(call.request.name, bytes(call.body))
    return _put_answer(call.request.name, version, len(call.body), 1)


def _begin(world: World, call: Call[sdfs.Begin]) -> sdfs.BeginResponse:
    world.expect(call.request.name, call.request.if_version)
    return sdfs.BeginResponse(2, [sdfs.Replica(N1, "n1"), sdfs.Replica(N2, "n2")], [], 1)


async def _write(world: World, call: Call[sdfs.WriteBlock]) -> sdfs.WriteBlockResponse:
    content = b""
    while (item := await call.receive()) is not None:
        content += bytes(item.body)
    world.blocks[call.request.block] = content
    return sdfs.WriteBlockResponse(list(call.request.chain), [])


def _commit(world: World, call: Call[sdfs.Commit]) -> sdfs.PutResponse:
    request = call.request
    world.expect(request.name, request.if_version)
    content = b"".join(world.blocks[block.block] for block in request.blocks)
    return _put_answer(request.name, world.put(request.name, content), len(content), len(request.blocks))


def _stat(world: World, call: Call[sdfs.Stat]) -> sdfs.StatResponse:
    request = call.request
    newest = world.newest(request.name)
    chosen = [newest]
    if request.version is not None:
        chosen = [stored for stored in world.files[request.name] if stored.version == request.version]
        if not chosen:
            raise NotFound(f"{request.name} has no version {request.version}: see `idunno versions {request.name}`")
    if request.last is not None:
        chosen = world.files[request.name][::-1][: request.last]
    return sdfs.StatResponse([_info(request.name, s, blocks=_blocks_of(world, s.content)) for s in chosen])


async def _read(world: World, call: Call[sdfs.ReadBlock]) -> Empty:
    content = world.blocks[call.request.block]
    for at in range(call.request.offset, call.request.offset + call.request.length, 256 * 1024):
        await call.send(content[at : at + 256 * 1024], note=N1.encode())
    return Empty()


def _list(world: World, call: Call[sdfs.List]) -> sdfs.ListResponse:
    request = call.request
    names = sorted(
        name
        for name in world.files
        if name.startswith(request.prefix)
        and name > request.after
        and (request.system or not name.startswith(".idunno/"))
    )
    page = names[: min(request.limit, 3)]  # small pages, so that paging is really used
    rows = [sdfs.ListRow(name, world.newest(name).version, len(world.newest(name).content), CREATED) for name in page]
    return sdfs.ListResponse(rows, len(names) > len(page))


def _versions(world: World, call: Call[sdfs.ByName]) -> sdfs.VersionsResponse:
    world.newest(call.request.name)
    rows = world.files[call.request.name][::-1]
    return sdfs.VersionsResponse([sdfs.VersionRow(s.version, len(s.content), CREATED, ["n1", "n2"]) for s in rows])


def _where(world: World, call: Call[sdfs.ByName]) -> sdfs.WhereResponse:
    stored = world.newest(call.request.name)
    blocks = _blocks_of(world, stored.content)
    rows = [sdfs.WhereBlock(block.block, block.size, ["n1", "n2"]) for block in blocks]
    return sdfs.WhereResponse(call.request.name, stored.version, 4, 2, rows)


def _store(world: World, call: Call[sdfs.Store]) -> sdfs.StoreResponse:
    rows = [sdfs.StoreRow(name, world.newest(name).version, 1) for name in sorted(world.files)]
    return sdfs.StoreResponse(call.request.node or "n1", rows)


def _delete(world: World, call: Call[sdfs.Delete]) -> sdfs.DeleteResponse:
    world.newest(call.request.name)
    world.trash[call.request.name] = gone = world.files.pop(call.request.name)
    return sdfs.DeleteResponse(call.request.name, len(gone))


def _list_trash(world: World, call: Call[sdfs.ListTrash]) -> sdfs.TrashResponse:
    """In pages of two."""
    rows = [
        sdfs.TrashRow(number, name, [one.version for one in gone], 1, CREATED, "alice", False, CREATED)
        for number, (name, gone) in enumerate(world.trash.items(), 1)
        if name.startswith(call.request.prefix) and number > call.request.after
    ]
    return sdfs.TrashResponse(rows[:2], len(rows) > 2)


def _restore(world: World, call: Call[sdfs.RestoreFile]) -> sdfs.RestoreResponse:
    name = call.request.name
    if name not in world.trash:
        raise NotFound(f"the trash holds nothing of {name!r}; see `idunno trash ls`")
    if name in world.files:
        raise Conflict(f"{name} was begun anew since")
    world.files[name] = world.trash.pop(name)
    return sdfs.RestoreResponse(name, len(world.files[name]))


def model(name: str, state: str = "deployed", version: int = 1, **more: Any) -> scheduler.ModelInfo:
    workers = more.pop("workers", [scheduler.ModelWorker("n1", "ready"), scheduler.ModelWorker("n2", "ready")])
    return scheduler.ModelInfo(name, version, state, workers, 0, 1.0, "onnx", **more)


def _models(world: World, call: Call[scheduler.ListModels]) -> scheduler.Models:
    """In pages of two."""
    rows = [row for name, row in sorted(world.models.items()) if name > call.request.after]
    return scheduler.Models(rows[:2], more=len(rows) > 2)


def _assignments(world: World, call: Call[scheduler.ListAssignments]) -> scheduler.Assignments:
    """In pages of two."""
    rows = [scheduler.WorkerRow(node, "worker", ["digits"], "j/0", CREATED) for node in ("n1", "n2", "n3")]
    rows = [row for row in rows if row.node > call.request.after]
    return scheduler.Assignments(rows[:2], more=len(rows) > 2)


def job_info(job: str, state: str, queries: int = 0, done: int = 0, errors: int = 0, **more: Any) -> scheduler.JobInfo:
    tasks = more.pop("tasks", scheduler.TaskCounts(success=done))
    finished = None if state in ("planning", "running") else CREATED
    return scheduler.JobInfo(
        job, "alice", "digits", state, queries, done, errors, tasks, CREATED, finished, 1.0, **more
    )


def _deploy(world: World, call: Call[scheduler.DeployModel]) -> scheduler.ModelInfo:
    request = call.request
    info = model(request.model, "undeployed", workers=[scheduler.ModelWorker("n1", "assigned")])
    world.models[request.model] = info
    return info


def _rollback(world: World, call: Call[scheduler.RollbackModel]) -> scheduler.ModelInfo:
    info = world.models[call.request.model]
    to = call.request.to or info.version - 1
    if not 1 <= to < info.version:
        raise NotFound(f"version {to} is not kept")
    world.models[info.model] = msgspec.structs.replace(info, version=to)
    return world.models[info.model]


def _model_versions(world: World, call: Call[scheduler.ByModel]) -> scheduler.Versions:
    return scheduler.Versions(list(range(1, world.models[call.request.model].version + 1)))


def _get_model(world: World, call: Call[scheduler.GetModel]) -> scheduler.ModelInfo:
    if call.request.seen is not None and world.model_story:
        world.models[call.request.model] = world.model_story.pop(0)
    if call.request.model not in world.models:
        raise NotFound(f"no model {call.request.model}")
    return world.models[call.request.model]


def _stored_model(world: World, call: Call[applications.ByVersion]) -> applications.StoredModel:
    if (info := world.models.get(call.request.model)) is None:
        raise NotFound(f"no model {call.request.model}")
    return applications.StoredModel(applications.ModelSettings(info.model, info.version), info.owner, [], [])


def _submit(world: World, call: Call[scheduler.Submit]) -> scheduler.JobInfo:
    world.submitted.append(call.request)
    job = call.request.job
    if job not in world.jobs:
        world.jobs[job] = msgspec.structs.replace(job_info(job, "planning"), model=call.request.model)
    return world.jobs[job]


def _get_job(world: World, call: Call[scheduler.GetJob]) -> scheduler.JobInfo:
    job = call.request.job
    if job not in world.jobs:
        raise NotFound(f"no job {job}: see `idunno jobs`")
    if world.job_story:
        world.jobs[job] = msgspec.structs.replace(world.job_story.pop(0), job=job)
    return world.jobs[job]


OUTPUTS_A_PAGE = 2  # so that every test with three parts turns a page


def _outputs(world: World, call: Call[scheduler.JobRequest]) -> scheduler.Outputs:
    job = call.request.job
    if job not in world.jobs:
        raise NotFound(f"no job {job}: see `idunno jobs`")
    # Any job may have the one story of outputs under "": a test does not know the id that the
    # client makes.
    ended = sorted(world.outputs.get(job, world.outputs.get("", [])), key=lambda part: part.first)
    rest = [part for part in ended if part.last > call.request.first]
    return scheduler.Outputs(world.jobs[job], rest[:OUTPUTS_A_PAGE], len(rest) > OUTPUTS_A_PAGE)


def _cancel(world: World, call: Call[scheduler.JobRequest]) -> scheduler.JobInfo:
    return msgspec.structs.replace(world.jobs[call.request.job], state="cancelled")


MEMBERS = [
    coordinator.Member("n1", N1, "127.0.0.1:7400", "active", "scheduler", 1, "0.1.0", 1, ""),
    coordinator.Member("n2", N2, "127.0.0.1:7401", "failed", "worker", 2, "0.1.0", 1, ""),
]
STATUS = coordinator.StatusResponse(
    False, "n2 has failed", "c" * 32, "n1", "n1", 3, ["n1"], [], {"active": 1, "failed": 1}, 9, 9, 1, 2, {}, {}, {}
)


CLOCK = coordinator.ClockResponse(
    "2036-12-20T00:00:00.000Z",
    "2026-12-23T00:00:00.000Z",
    3.15e8,
    False,
    "the cluster's time is 3,650 days ahead of the nodes' clocks",
    [coordinator.NodeClock("n1", "2026-12-23T00:00:00.000Z", "")],
)
UPGRADE = coordinator.UpgradeResponse(
    1,
    2,
    False,
    False,
    "1 of 2 nodes are not ready for machine version 2: n2: upgrade it",
    [coordinator.UpgradeNode("n1", N1, "0.2", 2, ""), coordinator.UpgradeNode("n2", N2, "0.1", 1, "upgrade it")],
)


def _pause(world: World, call: Call[coordinator.PauseNode]) -> coordinator.NodePause:
    until = CREATED if call.request.until_ms or call.request.for_ms else ""
    return coordinator.NodePause(N2, call.request.node, f"by alice since {CREATED}", until)


def _upgrade() -> coordinator.UpgradeResponse:
    raise Conflict(UPGRADE.why)


async def _grep(world: World, call: Call[grep.Query]) -> grep.QueryResponse:
    for line in world.log_lines:
        await call.send(note=pack(grep.LineBatch([line])))
    return grep.QueryResponse({"n1": len(world.log_lines)}, {"n1": 0.01}, {"n2": "no answer within 5 s"}, 0.02, False)


def _repair(world: World, call: Call[sdfs.Repair]) -> sdfs.RepairResponse:
    if world.recovering:
        world.recovering -= 1
        return sdfs.RepairResponse(0, 0, 0, None, 0, 0, True, [], 0, [], [], [])
    lost = len(world.lost_files)
    return sdfs.RepairResponse(lost, 4 * lost, 0, None, 0, 0, False, [], lost, world.lost_files, [], [])


HANDLERS: list[tuple[Method[Any, Any], Callable[[World, Any], Any]]] = [
    (applications.SPREAD_NEWS, lambda world, call: Empty()),
    (sdfs.PUT_SMALL, _put_small),
    (sdfs.BEGIN, _begin),
    (sdfs.WRITE_BLOCK, _write),
    (sdfs.COMMIT, _commit),
    (sdfs.ABORT, lambda world, call: Empty()),
    (sdfs.RETAIN, lambda world, call: sdfs.RetainResponse([])),
    (sdfs.STAT, _stat),
    (sdfs.READ_BLOCK, _read),
    (sdfs.LIST, _list),
    (sdfs.VERSIONS, _versions),
    (sdfs.WHERE, _where),
    (sdfs.STORE, _store),
    (sdfs.DELETE, _delete),
    (sdfs.LIST_TRASH, _list_trash),
    (sdfs.RESTORE, _restore),
    (sdfs.REPAIR, _repair),
    (scheduler.DEPLOY, _deploy),
    (scheduler.GET_MODEL, _get_model),
    (applications.STORED_MODEL, _stored_model),
    (applications.APPLICATIONS, lambda world, call: applications.Applications([])),
    (streams.STREAMS, lambda world, call: streams.StreamList([])),
    (training.TRAININGS, lambda world, call: training.Trainings([])),
    (scheduler.MODELS, _models),
    (scheduler.UNDEPLOY, lambda world, call: Empty()),
    (scheduler.ROLLBACK, _rollback),
    (scheduler.VERSIONS, _model_versions),
    (applications.CHECK_UNDEPLOY, lambda world, call: Empty()),
    (applications.GET_PIPELINE, lambda world, call: applications.FoundPipeline(None)),
    (CHECK_IMAGE_ROOM, lambda world, call: Empty()),
    (CHECK_PORTS, lambda world, call: PortRefusals()),
    (GET_CONFIG, lambda world, call: StoredConfig()),
    (HOSTS, lambda world, call: Hosts()),
    (LOCATIONS, lambda world, call: LocationList([])),
    (SCHEDULES, lambda world, call: ScheduleList([])),
    (MODEL_PARTS, lambda world, call: ModelParts()),
    (coordinator.OWNED, lambda world, call: coordinator.Owned()),
    (owners.DEPARTURE, lambda world, call: owners.Departure()),
    (owners.OWNERS, lambda world, call: owners.OwnerPage([])),
    (discarded.SETTLE_FILES, lambda world, call: discarded.Settled()),
    (discarded.NODE_APPS, lambda world, call: discarded.NodeApps()),
    (volumes.VOLUMES, lambda world, call: volumes.VolumeList([])),
    (volumes.CONFLICTS, lambda world, call: volumes.Paths()),
    (volumes.PATH_CHANGE, lambda world, call: volumes.PathChange()),
    (FOOTPRINTS, lambda world, call: Footprints()),
    (PROCESS_ENDS, lambda world, call: ProcessEnds()),
    (scheduler.BATCH_SIZE, lambda world, call: model(call.request.model)),
    (scheduler.SUBMIT, _submit),
    (scheduler.GET_JOB, _get_job),
    (scheduler.JOBS, lambda world, call: scheduler.Jobs(list(world.jobs.values()))),
    (scheduler.CANCEL, _cancel),
    (scheduler.FORGET, lambda world, call: Empty()),
    (scheduler.OUTPUTS, _outputs),
    (
        scheduler.RATES,
        lambda world, call: scheduler.Rates([scheduler.ModelRate("digits", 12.5, 100, 2, 7)], 0.1, turns=world.turns),
    ),
    (scheduler.TIMES, lambda world, call: scheduler.Times("digits", 10, 0.1, 0.01, 0.1, 0.12, 0.13, 0.14)),
    (scheduler.ASSIGNMENTS, _assignments),
    (
        scheduler.EXPLAIN,
        lambda world, call: scheduler.Explanation(
            call.request.what, "a free worker", [scheduler.Decision(CREATED, "digits", "2 workers are ready")]
        ),
    ),
    (coordinator.MEMBERS, lambda world, call: coordinator.MembersResponse(MEMBERS)),
    (coordinator.STATUS, lambda world, call: STATUS),
    (coordinator.NODE_REMOVE, lambda world, call: coordinator.GoneNode(N2, call.request.node, "it is out")),
    (coordinator.NODE_PAUSE, _pause),
    (coordinator.NODE_RESUME, lambda world, call: coordinator.NodePause(N2, call.request.node, "")),
    (coordinator.CLOCK, lambda world, call: CLOCK),
    (coordinator.SET_CLOCK, lambda world, call: msgspec.structs.replace(CLOCK, set_back=True)),
    (coordinator.UPGRADE_CHECK, lambda world, call: UPGRADE),
    (coordinator.UPGRADE, lambda world, call: _upgrade()),
    (
        coordinator.TOKEN_NEW,
        lambda world, call: coordinator.NewTokenResponse("5f3a", "idunno-secret", call.request.role, CREATED),
    ),
    (
        coordinator.HTTP_KEY_NEW,
        lambda world, call: coordinator.NewHttpKeyResponse("77aa", "idunno_http_x", call.request.user, "user"),
    ),
    (coordinator.CI_LOGIN_NEW, lambda world, call: coordinator.CiCertificate("c1c1", b"", b"", ["a.test:7400"], [])),
    (
        coordinator.TOKEN_LIST,
        lambda world, call: coordinator.TokenRows([coordinator.TokenRow("5f3a", "user", CREATED, "alice", "valid")]),
    ),
    (coordinator.TOKEN_REVOKE, lambda world, call: Empty()),
    (coordinator.USERS, lambda world, call: coordinator.UserRows([coordinator.UserRow("alice", "admin", CREATED)])),
    (coordinator.USER_REVOKE, lambda world, call: Empty()),
    (grep.QUERY, _grep),
    (accuracy.ACCURACY, lambda world, call: accuracy.Accuracy(call.request.model)),
    (canary.CANARY, lambda world, call: canary.FoundCanary(None)),
    (quality.SET_REFERENCE, lambda world, call: Empty()),
    (quality.QUALITY, lambda world, call: quality.Drift(call.request.model, [], [], [])),
    (dashboard.LINK, lambda world, call: dashboard.DashboardLink("http://127.0.0.1:8000/?key=k", CREATED)),
    (dashboard.SIGN_OUT, lambda world, call: Empty()),
]

__all__ = ["FakeCluster", "World", "job_info", "model"]


def node_context(**parts: Any) -> NodeContext:
    """The context of a service under test. Parts that are not given are the cluster's, or None."""
    shared = {name: getattr(parts.get("cluster"), name, None) for name in ("machine", "now_ms", "driver")}
    return NodeContext(**dict.fromkeys(NodeContext.__slots__) | shared | parts)
