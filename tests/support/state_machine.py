"""A machine with a roster, and short words to give it commands; used by all tests of the
coordinator."""

from __future__ import annotations

from typing import Any

from blake3 import blake3
from msgspec.structs import replace

from idunno.base.ids import BlockId, Index, NodeId
from idunno.base.latency import Timing, timing_of
from idunno.coordinator.state_machine.machine import Applied, ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import (
    KEY_ROLE,
    STATE_MACHINE_VERSION,
    STATE_MACHINE_VERSION_MIN,
    Block,
    ModelFile,
    NodeRecord,
    TokenRecord,
    UserRecord,
)
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.coordinator.state_machine.state.job_tasks import JobState
from idunno.coordinator.state_machine.state.ledger import Ledger, LedgerState
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.coordinator.state_machine.state.namespace_state import FileState, NamespaceState
from idunno.wire.calls import Actor, Role

N1, N2, N3 = (NodeId(f"{i:016x}") for i in (1, 2, 3))
SYSTEM = Actor(N1, Role.NODE)
ADMIN = Actor("root", Role.ADMIN)
ALICE = Actor("alice", Role.USER)
BOB = Actor("bob", Role.USER)
READER = Actor("rita", Role.READER)
HOUR_MS = 3_600_000


def block(text: str, size: int = 10) -> Block:
    return Block(BlockId(blake3(text.encode()).hexdigest()), size)


def node(i: int, name: str | None = None, **more: Any) -> NodeRecord:
    given = {"fingerprint": bytes([i]) * 32, "key": bytes([100 + i]) * 32, **more}
    return NodeRecord(NodeId(f"{i:016x}"), name or f"n{i}", f"127.0.0.1:{7400 + i}", **given)


def user(name: str, role: str = "user", i: int = 50) -> UserRecord:
    return UserRecord(name, role, bytes([i]) * 32, key=bytes([100 + i]) * 32)


def token(name: str, role: str, expires_ms: int = HOUR_MS) -> TokenRecord:
    return TokenRecord(name, role, bytes(32), expires_ms)


def key(name: str, for_user: str, secret_hash: bytes = bytes(32), **more: Any) -> TokenRecord:
    return TokenRecord(name, KEY_ROLE, secret_hash, 0, user=for_user, **more)


def genesis(nodes: int = 3) -> c.Genesis:
    return c.Genesis(
        cluster="c" * 32,
        nodes=tuple(node(i, voter=True) for i in range(1, nodes + 1)),
        cluster_key=b"k" * 32,
        tokens=(token("t-node", "node"), token("t-user", "user")),
        machine_version=STATE_MACHINE_VERSION_MIN,
    )


class World:
    """Gives commands to a machine and keeps its log. It begins with the least machine version."""

    def __init__(self, *, begun: bool = True) -> None:
        self.machine = ClusterStateMachine()
        self.log: list[bytes] = []
        self.now_ms = 1_000
        if begun:
            self.do(genesis(), SYSTEM)

    @classmethod
    def newest(cls) -> World:
        """Of the newest machine version, as every cluster is in the end."""
        world = cls()
        world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
        return world

    def apply(self, command: c.Command, actor: Actor = ALICE, request: str = "") -> Applied:
        if isinstance(command, c.AddUser) and command.token in ("t-user", "t-admin"):
            command = c.AddUser(command.user, self._unused(command.token))
        entry = c.Entry(c.FORMAT, self.now_ms, actor.name, actor.role.value, request, command, actor.key)
        self.log.append(c.encode_entry(entry))
        return self.machine.apply(Index(len(self.log)), self.log[-1])

    def _unused(self, name: str) -> str:
        """A token admits one user, so each further login with a standing one gets a copy."""
        old = self.machine.roster.token(name)
        if old is None or not old.used_ms or old.revoked:
            return name
        new = token(f"{name}-{len(self.log)}", old.role, old.expires_ms)
        self.do(c.AddToken(new), ADMIN)
        return new.token

    def do(self, command: c.Command, actor: Actor = ALICE, request: str = "") -> Any:
        """The command's result; what it was refused with is raised."""
        applied = self.apply(command, actor, request)
        if applied.error is not None:
            raise applied.error
        return applied.result

    # -- stories that many tests begin with --------------------------------------------------------

    def put(self, name: str, text: str = "x", actor: Actor = ALICE, put: str = "") -> int:
        put = put or f"put-{len(self.log)}"
        self.do(c.BeginPut(put, name), actor)
        version = self.do(c.CommitPut(put, name, 10, (block(text),)), actor).version
        assert isinstance(version, int)
        return version

    def deploy(
        self, model: str = "digits", actor: Actor = ALICE, assign: tuple[NodeId, ...] = (N1,), request: str = ""
    ) -> int:
        name = f"models/{model}"
        version = self.put(name, model, actor)
        files = (ModelFile("model.onnx", name, version, 10, (block(model),)),)
        command = c.Deploy(model, "onnx", files, 0, 0, 1_000, 0, 0, assign)
        given = self.do(command, actor, request or f"deploy-{len(self.log)}").version
        assert isinstance(given, int)
        return given

    def deployed(self, model: str = "digits", actor: Actor = ALICE) -> int:
        version = self.deploy(model, actor)
        self.do(c.ReportWorker(model, version, N1), SYSTEM)
        return version

    def submit(self, job: str = "job1", actor: Actor = ALICE, model: str = "digits") -> None:
        version = self.put(f".idunno/jobs/{job}/input", job, actor)
        self.do(c.SubmitJob(job, model, f".idunno/jobs/{job}/input", version, "lines"), actor)

    def planned(self, queries: int, task_queries: int, job: str = "job1", actor: Actor = ALICE) -> None:
        if self.machine.registry.find("digits") is None:
            self.deployed()
        self.submit(job, actor)
        self.do(c.PlanJob(job, queries, task_queries), SYSTEM)


def done(job: str, task: int, queries: int, errors: int = 0, content: bytes = b"{}\n", **more: Any) -> c.CompleteTask:
    """A completion whose output rides in the command."""
    given = {"put": "", "size": len(content), "blocks": (), "content": content, "timing": timing(queries), **more}
    return c.CompleteTask(job=job, task=task, node=N2, done=queries - errors, errors=errors, **given)


def timing(queries: int) -> Timing:
    return timing_of([(1_500, queries)]) if queries else Timing()


def snapshot_of(machine: ClusterStateMachine) -> bytes:
    return b"".join(machine.capture())


def machine_from(snapshot: bytes | memoryview) -> ClusterStateMachine:
    reader = snapshots.Reader()
    reader.feed(snapshot)
    return ClusterStateMachine.restored(reader)


def ledger_state(ledger: Ledger) -> LedgerState:
    """A copy that does not go through `capture`, so that snapshots can be checked against it."""
    jobs = tuple(
        JobState(job.record, job.task_queries, tuple(job.task_records()), job.compact_states())
        for job in ledger._jobs.values()
    )
    return replace(ledger._settings(), jobs=jobs)


def namespace_state(namespace: Namespace) -> NamespaceState:
    def record(name: str, file: Any) -> FileState:
        return FileState(name, file.last, tuple(file.versions), file.deletion)

    return NamespaceState(
        tuple(record(name, namespace._files[name]) for name in namespace._names),
        tuple(record(name, file) for name, file in namespace._tombstones.items()),
        tuple(namespace._puts.values()),
        tuple(namespace.trash.entries.values()),
        namespace.trash.last,
        namespace.retention.rules(),
    )
