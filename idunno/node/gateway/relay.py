# Relays a batch for the gateway while that has no link to a process of the model: before it has met
# the other gateway, if a firewall is between them, or if the model has to be loaded first.
#
# Rule 1: who has a model is read from this node's own copy of the registry. No question waits for
#         the scheduler, so models answer during elections.
# Rule 2: a question may be asked twice, because models change nothing. If a node does not answer,
#         the next one is asked, until the time is over. Nobody waits for a node that is silent for
#         much longer than the model takes.
# Rule 3: a model is loaded for a question only if no node has it loaded.
# Rule 4: another node never passes a question on.
from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import msgspec

from idunno.base.errors import (
    DeadlineExceeded,
    DecodeError,
    Exhausted,
    IdunnoError,
    InternalError,
    NotReady,
    TooLarge,
    Unavailable,
    Unconfirmed,
    from_code,
)
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.state.registry import reason_of
from idunno.gateway.control.messages import Predict, Predicted
from idunno.gateway.inference.core.request import BYTES_MAX, WAITED
from idunno.ipc.inference import decode_request, decode_response, encode
from idunno.wire.calls import BODY_BYTES_MAX, MARGIN_S, Call, Item, Lane, Method, Peers, Registrar, Role, left_s

log = logging.getLogger("idunno.gateway")

ASK_MODEL: Final = Method("model.ask", Predict, Predicted, Role.NODE, provisional=True)
"""The data of question and answer are the streams."""
AGAIN_S: Final = 0.1
"""The pause before all are asked again, while a model is being loaded somewhere."""
SILENT_S: Final = 0.3
"""After this time without an answer a second node is asked, or later if the model needs longer."""
LOADING_S: Final = 3.0
"""The same for a node that is asked to load the model. Where memory is short, a second load pushes
out what others wait for."""
SILENT_FOR_S: Final = 5.0
"""So long a silent node is asked last. If it is dead, the roster says so by then."""
SILENT_TIMES: Final = 4
"""So many times the usual time for an answer is silence."""
PASSED_MAX: Final = 256
"""Questions that the gateway has with other nodes. Each may hold a whole batch of requests."""
TOLD_S: Final = 0.5
"""A shorter wait for a model to be loaded is not worth a note."""
MISTAKE: Final = "this is a mistake in idunno: the node's log has it"


class Here(Protocol):
    """The gateway of this node (gateway.py)."""

    def has(self, model: str, version: int) -> bool:
        """Whether a process of this node can answer."""
        ...

    async def ask(self, asked: Predict, data: bytes, timeout_s: float) -> tuple[Predicted, bytes]:
        """Raises Exhausted, DeadlineExceeded."""
        ...

    def answer(self, answer: Predicted, data: bytes) -> None: ...


class Relay:
    """`wake` loads a model that this node holds, within so many seconds. It raises NotReady."""

    def __init__(
        self,
        me: NodeId,
        machine: ClusterStateMachine,
        here: Here,
        peers: Peers,
        server: Registrar,
        *,
        wake: Callable[[str, int, float], Awaitable[None]],
        rng: random.Random,
    ) -> None:
        self._wake = wake
        self._me, self._machine, self._here, self._peers, self._rng = me, machine, here, peers, rng
        self._tasks = Tasks()
        self._passed = 0
        self._usual_s: dict[str, float] = {}  # by model, for an answer
        self._silent: dict[NodeId, float] = {}  # nodes that are asked last, until when
        server.register(ASK_MODEL, self._asked)

    async def stop(self) -> None:
        await self._tasks.end()

    def pass_on(self, asked: Predict, data: bytes) -> None:
        """The gateway has no process for this question."""
        if self._passed >= PASSED_MAX:
            why = "this node has passed on as many requests as it may"
            self._here.answer(Predicted(asked.id, code=Exhausted.code, text=why), b"")
            return
        self._passed += 1
        self._tasks.begin(self._pass_on(asked, data), "question to another node")

    # -- inside ------------------------------------------------------------------------------------

    async def _pass_on(self, asked: Predict, data: bytes) -> None:
        try:
            left_s = decode_request(asked.question).left_s
            if asked.node:
                answer, data = await self._at_node(asked, data, left_s)
            else:
                answer, data = await self._anywhere(asked, data, asyncio.get_running_loop().time() + left_s)
        except IdunnoError as error:
            answer, data = Predicted(asked.id, code=error.code, text=str(error)), b""
        except Exception:  # the gateway asks nothing more on a way that has no answer
            log.exception("question to another node failed", extra={"model": asked.model})
            answer, data = Predicted(asked.id, code=InternalError.code, text=MISTAKE), b""
        finally:
            self._passed -= 1
        self._here.answer(msgspec.structs.replace(answer, id=asked.id), data)

    async def _at_node(self, asked: Predict, data: bytes, timeout_s: float) -> tuple[Predicted, bytes]:
        nodes = [record.node for record in self._machine.roster.nodes() if record.name == asked.node]
        try:
            if not nodes:
                raise Unavailable("it has left the cluster")
            return await self._ask(nodes[0], asked, data, timeout_s)
        except (NotReady, Unavailable, Unconfirmed) as error:
            raise Unavailable(f"node {asked.node}, which served this stream, is unavailable: {error}") from error

    async def _asked(self, call: Call[Predict]) -> Predicted:
        """Another node asks."""
        asked = call.request
        data = await receive_all(call.receive)
        if asked.wake and not self._here.has(asked.model, asked.version):
            try:
                await self._wake(asked.model, asked.version, left_s(call))
            except NotReady as error:
                raise NotReady(f"node {self._machine.roster.name(self._me)}: {error}") from error
        answer, data = await self._here.ask(asked, data, left_s(call))
        await send_all(call.send, data)
        return answer

    async def _anywhere(self, asked: Predict, data: bytes, ends_s: float) -> tuple[Predicted, bytes]:
        """Try one node after another, this one first. Raises what no other node can do better."""
        loop = asyncio.get_running_loop()
        last: IdunnoError | None = None
        wake = False  # at first only who has the model loaded is asked
        began_s = loop.time()
        while True:
            record = self._machine.registry.get(asked.model)
            if not record.unloaded_by and asked.version in self._machine.asked_versions(asked.model):
                record = self._machine.registry.version(asked.model, asked.version) or record
            elif record.state == "failed" or record.unloaded_by:
                record = self._machine.registry.serving(asked.model)  # raises the reason
            if record.version != asked.version or self._here.has(asked.model, asked.version):
                return Predicted(asked.id, again=True), b""
            if record.state != "deployed":
                last = NotReady(f"it is {record.state}: {reason_of(record)}")
            question = Predict(0, record.model, record.version, asked.question, wake)
            nodes = [worker.node for worker in record.workers if worker.state == "ready"]
            self._rng.shuffle(nodes)
            nodes.sort(key=lambda node: (self._silent.get(node, 0.0) > loop.time(), node != self._me))
            found = await self._first(nodes, question, data, ends_s)
            is_loading = wake and isinstance(last, NotReady)
            if isinstance(found, tuple):
                return (_with_wait(found[0], loop.time() - began_s), found[1]) if is_loading else found
            last = found or last
            if loop.time() + AGAIN_S >= ends_s:
                why = f": {last}" if last is not None else ""
                if is_loading and nodes:
                    why = f": {WAITED.format(loop.time() - began_s)} ({last}); see `idunno explain {asked.model}`"
                raise DeadlineExceeded(f"no process of model {asked.model} answered in time{why}")
            if wake:
                await asyncio.sleep(AGAIN_S)
            wake = True

    async def _first(
        self, nodes: Sequence[NodeId], question: Predict, data: bytes, ends_s: float
    ) -> tuple[Predicted, bytes] | IdunnoError | None:
        """The first useful answer, or why there is none. At most two nodes are asked at once."""
        loop, last = asyncio.get_running_loop(), None
        left, asked = deque(nodes), dict[asyncio.Task[tuple[Predicted, bytes]], tuple[NodeId, float]]()
        silent_s = max(LOADING_S if question.wake else SILENT_S, SILENT_TIMES * self._usual_s.get(question.model, 0.0))
        try:
            while (left or asked) and (left_s := ends_s - loop.time()) > 0:
                if question.wake and left_s <= MARGIN_S:  # too late to begin a load
                    left.clear()
                    if not asked:
                        break
                if left and len(asked) < 2:
                    node = left.popleft()
                    asked[loop.create_task(self._ask(node, question, data, left_s))] = node, loop.time()
                patience_s = min(silent_s, left_s) if left and len(asked) < 2 else left_s
                done, _ = await asyncio.wait(asked, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    node, began_s = asked.pop(task)
                    try:
                        found = _useful(task.result())
                    except (NotReady, Unavailable, Exhausted, Unconfirmed) as error:
                        last = error
                        continue
                    self._silent.pop(node, None)
                    self._usual_s[question.model] = loop.time() - began_s
                    return found
            return last
        finally:
            for task, (node, began_s) in asked.items():
                if loop.time() - began_s >= silent_s:
                    self._silent[node] = loop.time() + SILENT_FOR_S
                task.cancel()
            if asked:
                await asyncio.wait(asked)

    async def _ask(self, node: NodeId, question: Predict, data: bytes, timeout_s: float) -> tuple[Predicted, bytes]:
        """`node` may be this one: then nothing goes over the network."""
        caller = self._peers.to(node, Lane.CALLS if len(data) <= BODY_BYTES_MAX else Lane.BULK)
        async with caller.open(ASK_MODEL, question, timeout_s=timeout_s) as stream:
            await send_all(stream.send, data)
            await stream.end()
            content = await receive_all(stream.receive)
            return await stream.response(), content


def _with_wait(answer: Predicted, took_s: float) -> Predicted:
    """The answer of a model that had to be loaded, with a note of that for each request."""
    if not answer.answer or took_s < TOLD_S:
        return answer
    answered = decode_response(answer.answer)
    if took_s - answered.took_s < TOLD_S:
        return answer
    said = WAITED.format(took_s - answered.took_s)
    notes = {at: "; ".join(filter(None, (answered.notes.get(at), said))) for at in range(len(answered.rows))}
    return msgspec.structs.replace(answer, answer=encode(msgspec.structs.replace(answered, notes=notes)))


def _useful(found: tuple[Predicted, bytes]) -> tuple[Predicted, bytes]:
    """Raises what another node may do better."""
    answer, _ = found
    if answer.code == DecodeError.code:  # only the steps of streams are new to an earlier release
        raise NotReady("the node with the model runs an earlier release, which cannot stream")
    if answer.code in (NotReady.code, Unavailable.code, Exhausted.code):
        raise from_code(answer.code, answer.text)
    return found


async def send_all(send: Callable[[bytes | memoryview], Awaitable[None]], data: bytes) -> None:
    view = memoryview(data)
    for at in range(0, len(view), BODY_BYTES_MAX):
        await send(view[at : at + BODY_BYTES_MAX])


async def receive_all(receive: Callable[[], Awaitable[Item | None]]) -> bytes:
    """What a stream has. Raises TooLarge."""
    parts, size = [], 0
    while (item := await receive()) is not None:
        size += len(item.body)
        if size > BYTES_MAX:
            raise TooLarge(f"a request has at most {BYTES_MAX} bytes: use `idunno infer`, which is made for more")
        parts.append(bytes(item.body))
    return parts[0] if len(parts) == 1 else b"".join(parts)
