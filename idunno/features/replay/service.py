# Gathers the records of a serving version from all nodes, and replays them on its successor.
#
# Rule 1: records stay in memory, go only to nodes, and are used only for the same model: by its
#         next version, or by a node that has started.
# Rule 2: the process that replays is not trusted. Of its responses only counts and known error
#         types are kept, and of its errors nothing.
# Rule 3: a strict deploy fails unless the replay has passed. Any other fails if it would break
#         callers without the deployer's consent, or if the sandbox lets it answer no row.
from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable
from itertools import chain, zip_longest
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from idunno.base.causes.cause import Why
from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.text import one_line
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelRecord, ports_of
from idunno.features.replay import core
from idunno.features.replay.core import CRASH, ERRORS, OTHER, SANDBOX, breaks_callers, fails_all, in_words
from idunno.ipc.replay_page import HOME_PAGE, RING_BYTES, Record
from idunno.models.hosted.web import WEB
from idunno.models.signature import Signature
from idunno.node.system.context import NodeContext
from idunno.scheduler.api import replay as api
from idunno.wire.calls import BODY_BYTES_MAX, Call, Empty, Lane, Method, Role, receive_all
from idunno.wire.fan_out import ask_all
from idunno.worker.hosting.channels import ProcessChannel
from idunno.worker.hosting.replays import VersionRefused
from idunno.worker.processes.runner import ModelDied, Runner
from idunno.worker.storage.signatures import StoredSignature

ROWS: Final = 200
"""A fault in one row of fifty shows in 98 of 100 samples of this size."""
AGE_MAX_S: Final = 86_400.0
KEPT_BYTES_MAX: Final = 32 * 1024 * 1024
"""For the records of all ended processes of a node."""
KEPT_MAX: Final = 4096
"""Versions of which records are kept."""
CALLS_AT_ONCE: Final = 8
ASK_S: Final = 3.0
GATHER_S: Final = 10.0
"""After this long, no more nodes are asked."""
READ_S: Final = 60.0
"""To read the version's record: long enough to wait out an election."""
REPLAY_S: Final = 10.0
"""After this long, no more records are started."""
RECORD_S: Final = 60.0
"""A record that takes longer ends the replay."""
TEXT_CHARACTERS_MAX: Final = 400
ERRORS_SHOWN: Final = 3


class AskRecords(msgspec.Struct, frozen=True):
    model: str
    version: int


RECORDS: Final = Method("node.records", AskRecords, Empty, Role.NODE)
"""The bodies of the response stream, joined, are a list of Record in MessagePack, newest first."""


class _Ended(NamedTuple):
    records: list[Record]
    size: int
    newest_s: float


class ReplayService:
    """Keeps recorded requests, and prepares their replay on a new version."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._ended: dict[AskRecords, _Ended] = {}  # oldest first
        node.channels.on_exit.append(self._keep)
        node.channels.has_room.append(self._has_room)
        node.server.register(RECORDS, self._records)

    async def prepare(self, model: str, version: int) -> Replayer | None:
        """The replay that this version still needs, if any. Raises IdunnoError."""
        machine = await self._node.cluster.read(READ_S)
        serving, new = machine.registry.find(model), machine.registry.version(model, version)
        if serving is None or new is None or new is serving:
            return None
        if new.before != NEVER_SERVED or new.replay or new.configured.has_volume:
            return None
        records, silent = await self._gather(serving)
        try:
            async with asyncio.timeout(READ_S):
                signature = await StoredSignature(self._node.files, model, serving.version, serving.files).read()
        except IdunnoError, TimeoutError:  # the result says that the replay is incomplete
            signature, records, silent = None, [], ["the file store"]
        config = machine.configs.of(model)
        # A page may have effects, and a health path is its owner's choice of a check.
        if ports_of(new) or config.links or config.health:
            records = [one if one.rows else replace(one, content=b"") for one in records]
        return Replayer(new, serving.version, signature, records, silent, config.health, config.request_timeout)

    async def records_of(self, version: ModelRecord) -> list[Record]:
        return (await self._gather(version))[0]

    async def _gather(self, serving: ModelRecord) -> tuple[list[Record], list[str]]:
        """The version's records, and the nodes that may have more but did not send them."""
        holders, members = {worker.node for worker in serving.workers}, self._node.members()
        silent = [member.name for member in members if not member.is_alive and member.node in holders]
        waiting = sorted((member for member in members if member.is_alive), key=lambda one: one.node not in holders)
        records, end_s = list[Record](), _now_s() + GATHER_S
        while waiting and sum(record.rows for record in records) < ROWS:
            if _now_s() > end_s:
                return records, silent + [member.name for member in waiting]
            names, waiting = {member.node: member.name for member in waiting[:CALLS_AT_ONCE]}, waiting[CALLS_AT_ONCE:]
            sent, errors = await ask_all(names, lambda node: self._ask(node, serving))
            silent += [names[node] for node in errors]
            records = _first(chain(records, filter(None, chain(*zip_longest(*sent.values())))))
        return records, silent

    async def _ask(self, node: NodeId, serving: ModelRecord) -> list[Record]:
        request = AskRecords(serving.model, serving.version)
        async with self._node.peers.to(node, Lane.BULK).open(RECORDS, request, timeout_s=ASK_S) as stream:
            return msgspec.msgpack.decode(await receive_all(stream), type=list[Record])

    # -- this node's records -----------------------------------------------------------------------

    async def _records(self, call: Call[AskRecords]) -> Empty:
        found = [self._ended[call.request].records] if call.request in self._ended else []
        found += [_records_in(one) for one in self._node.channels if AskRecords(one.model, one.version) == call.request]
        content = memoryview(msgspec.msgpack.encode(_recent(chain(*found))))
        for at in range(0, len(content), BODY_BYTES_MAX):
            await call.send(content[at : at + BODY_BYTES_MAX])
        return Empty()

    def _keep(self, channel: ProcessChannel) -> None:
        """Keep the records of an ended process, because an unloaded version still serves."""
        self._ended = self._ended_with(channel)
        while not _fits(self._ended):
            del self._ended[next(iter(self._ended))]

    def _has_room(self, channel: ProcessChannel) -> bool:
        return _fits(self._ended_with(channel))

    def _ended_with(self, channel: ProcessChannel) -> dict[AskRecords, _Ended]:
        """What there is to keep if the process ends, without what no replay would use."""
        registry = self._node.machine.registry
        version = AskRecords(channel.model, channel.version)
        oldest_s = _now_s() - AGE_MAX_S
        ended = {
            key: one
            for key, one in self._ended.items()
            if one.newest_s > oldest_s and registry.version(key.model, key.version) is not None
        }
        before = ended.pop(version).records if version in ended else []
        if channel.model and (records := _recent(chain(_records_in(channel), before))):
            ended[version] = _Ended(records, sum(len(one.content) for one in records), max(one.at_s for one in records))
        return ended


def _records_in(channel: ProcessChannel) -> list[Record]:
    """One without rows stands for a web app's other requests."""
    activity = channel.activity
    others = [Record(activity.last_s, 0, HOME_PAGE * activity.has_home_page)] if activity.last_begun else []
    return channel.replay.records() + others


def _fits(ended: dict[AskRecords, _Ended]) -> bool:
    return len(ended) <= KEPT_MAX and sum(one.size for one in ended.values()) <= KEPT_BYTES_MAX


def _recent(records: Iterable[Record]) -> list[Record]:
    """A sample of the newest."""
    recent = (record for record in records if record.at_s > _now_s() - AGE_MAX_S)
    return _first(sorted(recent, key=lambda record: -record.at_s))


def _first(records: Iterable[Record]) -> list[Record]:
    """As many as make a sample. One record without rows stands for all."""
    found, empty, rows, left = list[Record](), list[Record](), 0, RING_BYTES
    for record in records:
        if not record.rows:
            is_home_page = record.content == HOME_PAGE
            if is_home_page or not empty:
                empty = [Record(record.at_s, 0, HOME_PAGE * is_home_page)]
        elif rows < ROWS and len(record.content) <= left:
            found.append(record)
            rows, left = rows + record.rows, left - len(record.content)
    return found + empty


def _now_s() -> float:
    return asyncio.get_running_loop().time()


class Replayer:
    """The PendingReplay of `version`. `old`: the serving version's signature. `silent`: the nodes
    that did not send their records. `health`: the path that each load of a web app passes."""

    def __init__(
        self,
        version: ModelRecord,
        against: int,
        old: Signature | None,
        records: list[Record],
        silent: list[str],
        health: str = "",
        request_timeout_s: float = 0.0,
    ) -> None:
        self._version, self._old, self._errors = version, old, Counter[str]()
        self._records = [record for record in records if record.rows]
        self._health, self._request_timeout_s = health, request_timeout_s
        is_app = old is not None and old.kind == WEB and not old.is_engine
        self._lacks_app_rows = is_app and not self._records and not (silent and old and old.route)
        self._has_home_page = not self._records and any(record.content == HOME_PAGE for record in records)
        self.has_rows = bool(self._records) or self._has_home_page
        why = uncalled = ""
        if silent:
            why = f"{', '.join(silent)} did not send the rows of version {against}"
        elif records and self._lacks_app_rows:
            how = f"name a path to call with `idunno config {version.model} --health PATH`"
            uncalled = f"the requests of version {against} cannot be replayed; {how}"
        elif records:
            why = f"those of version {against} are too large or too irregular to record"
        elif old is not None and old.streams:
            why = "streams are not recorded"
        self._result = api.Replay(
            against, incomplete="" if self._records else _shortened(why), uncalled=_shortened(uncalled)
        )

    async def run(self, runner: Runner, new: Signature | None) -> None:
        if self._has_home_page:
            self._result = replace(self._result, fails_home_page=await _fails_home_page(runner))
            return
        if ports_of(self._version) and (new is None or not new.declares_rows):
            self._result = replace(self._result, incomplete="it has a network, so a row may have effects")
            return
        if self._old is not None and self._old.image is not None and (new is None or new.image != self._old.image):
            self._result = replace(self._result, incomplete="images are recorded after their preprocessing")
            return
        end_s = _now_s() + REPLAY_S
        for record in self._records:
            calls = 1 if new is not None and (new.batching.is_batched or new.batching.whole) else min(record.rows, 3)
            timeout_s = calls * max(RECORD_S, self._request_timeout_s or (0 if new is None else new.timeout_s))
            try:
                done = await runner.replay(record.content, timeout_s=timeout_s)
                self._count(record.rows, done.errors, done.labels_differ, done.outputs_differ)
            except IdunnoError as error:  # its text may quote a row
                if not runner.alive and not isinstance(error, ModelDied):
                    self._result = replace(self._result, incomplete=f"a call gave no result within {timeout_s:g} s")
                    if not (new and new.stepwise):  # its requests have no limit for a whole row
                        self._count(record.rows, {TimeoutError.__name__: record.rows})
                    return
                self._count(record.rows, {OTHER if runner.alive else CRASH: record.rows})
            if not runner.alive or _now_s() > end_s:
                return

    def _count(self, rows: int, errors: dict[str, int], labels: int = 0, outputs: int = 0) -> None:
        left = rows

        def take(count: int) -> int:
            nonlocal left
            count = max(0, min(count, left))
            left -= count
            return count

        for kind, count in errors.items():
            self._errors[kind if kind in ERRORS else OTHER] += take(count)
        self._result = replace(
            self._result,
            rows=self._result.rows + rows,
            labels_differ=self._result.labels_differ + take(labels),
            outputs_differ=self._result.outputs_differ + take(outputs),
        )

    def conclude(self, new: Signature | None) -> bytes:
        result = replace(
            self._result,
            failed=self._errors.total(),
            errors=[kind for kind, _ in (+self._errors).most_common(ERRORS_SHOWN)],
        )
        if (old := self._old) and new:
            is_unprobed = ports_of(self._version) and not new.probes  # a probe might have had effects
            vectors = "" if is_unprobed else core.vector_changes(old, new)
            inputs = _shortened(core.input_changes(old, new))
            result = replace(result, inputs=inputs, is_reordered=core.is_reordered(old, new), vectors=vectors)
        if self._lacks_app_rows and (called := self._called_instead(new)):
            result = replace(result, incomplete="", uncalled="", called=_shortened(called))
        if self._errors[SANDBOX] and fails_all(result):
            raise VersionRefused(f"it {in_words(result)}: see `idunno docs sandbox`")
        if self._version.strict and not result.passed:
            raise VersionRefused(f"--strict refuses it: it {in_words(result)}").because(Why.STRICT_REPLAY)
        if self._version.must_answer and breaks_callers(result):
            how = in_words(result)
            raise VersionRefused(f"it {how}, so it does not take over").because(Why.UNANSWERED_REPLAY, reason=how)
        return api.encode(result)

    def _called_instead(self, new: Signature | None) -> str:
        """What the new version of a web app has passed while it was loaded; "": nothing."""
        if new is None or new.kind != WEB:
            return ""
        if self._health:
            return f"its health path {self._health}"
        return "its example" if new.example or self._version.has_example else ""


async def _fails_home_page(runner: Runner) -> bool:
    try:
        return bool((await runner.replay(HOME_PAGE, timeout_s=RECORD_S)).errors)
    except IdunnoError:  # the request has ended its process
        return True


def _shortened(text: str) -> str:
    return one_line(text, characters_max=TEXT_CHARACTERS_MAX)
