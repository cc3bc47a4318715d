# The process of a node that answers people's requests, started by the
# node as `python -m idunno.gateway.process`.
#
# Rule 1: the process ends with the node. What it needs comes over its socket to the node
#         (messages.py). It has no secrets of the node, unless it serves other machines with the
#         node's certificate.
# Rule 2: if memory is short, the system kills this process and the models before the node.
from __future__ import annotations

import asyncio
import gc
import logging
import os
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from idunno.base.errors import Unavailable
from idunno.base.malloc import give_back_free_memory, give_back_large_blocks
from idunno.base.open_files import raise_limit
from idunno.base.safe_logs import text_of, trace_of
from idunno.base.tasks import Tasks
from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.control.messages import GRPC, Invitation, Invite, Listen, Look, Routes, RpcControl, RpcRequest, Seen
from idunno.gateway.http.tls import follow, http_context
from idunno.gateway.inference.core.request import InferenceRequest
from idunno.gateway.inference.dispatcher import Dispatcher
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.rpc import RpcRequests
from idunno.gateway.reader_process import ReaderProcess
from idunno.gateway.server import HttpServer
from idunno.ipc.packets import Packets
from idunno.ipc.parent import die_with

log = logging.getLogger("idunno.gateway")

GARBAGE: Final = 10_000
"""New objects before the collector looks at them. Requests make many, and hardly any cycles."""
COLLECT_S: Final = 10.0
"""How often it looks at all, because it counts objects, and an error may hold a body of
megabytes."""
KEPT_BYTES: Final = 4 * 1024 * 1024
"""Of free memory, so that a stream of pictures needs no fresh pages."""


class ToNode(logging.Handler):
    """Gives what is logged here to the log of the node."""

    def __init__(self, link: NodeLink) -> None:
        super().__init__(logging.INFO)
        self._link = link
        self._standard = frozenset(vars(logging.makeLogRecord({})))

    def emit(self, record: logging.LogRecord) -> None:
        fields = {name: str(value)[:1000] for name, value in vars(record).items() if name not in self._standard}
        if record.exc_info and record.exc_info[1] is not None:
            fields["trace"] = trace_of(record.exc_info[1])[-8000:]
        self._link.say(record.levelno, text_of(record)[:1000], fields)


class Process:
    """Implements node_link.Gateway."""

    def __init__(self, loop: asyncio.AbstractEventLoop, link: NodeLink, clock: Callable[[], float]) -> None:
        self.ended = asyncio.Event()
        self.dispatcher = Dispatcher(loop, link, clock)
        self.reader = ReaderProcess()
        self.models = InferenceService(self.dispatcher, clock, link.rng)
        self._rpcs = RpcRequests(self.models, link.answer)
        self._link, self._keys = link, Keys()
        self._servers: list[HttpServer] = []
        self._tasks = Tasks(self.fail)

    def listen(self, told: Listen, sockets: Sequence[socket.socket]) -> None:
        self.dispatcher.node, self.dispatcher.guests.place = told.node, told.place
        for address, listener in zip(told.addresses, sockets, strict=True):
            tls = None
            if address.is_open:
                tls = http_context(told.certificate, told.key, "h2" if address.dialect == GRPC else "http/1.1")
                self._tasks.begin(follow(tls, told.certificate, told.key), "certificate")
            http = HttpServer(
                self.dispatcher,
                hosts=told.hosts,
                address=address,
                models=self.models,
                keys=self._keys,
                read_large=self.reader.read,
                connect=self._link.connect,
                share=len(sockets),
            )
            self._servers.append(http)
            self._tasks.begin(http.listen(listener, tls), "listening")

    def change_keys(self, keys: Sequence[Key]) -> None:
        self._keys.change(keys)

    def change_routes(self, routes: Routes) -> None:
        self.dispatcher.change_routes(routes.changed, routes.gone, are_all=routes.are_all)
        self.models.applications.change(routes.applications, routes.applications_gone)
        self.models.clashes = frozenset(routes.clashes)
        self.dispatcher.guests.keep(routes.nodes)
        self.dispatcher.neighbours.keep(routes.nodes)

    def open(self, number: int, key: tuple[str, int], packets: Packets) -> None:
        self.dispatcher.open(number, key, packets)

    def withdraw(self, number: int) -> None:
        self.dispatcher.withdraw(number)

    def submit(self, prediction: InferenceRequest) -> None:
        self.dispatcher.submit(prediction)

    def look(self, look: Look) -> Seen:
        if look.counts:
            return Seen(look.id, counts=self.models.all_counts())
        history, node = self.models.history, self.dispatcher.node
        return Seen(look.id, history.last(node, after=look.after, limit=look.limit, only_traced=look.only_traced))

    def invite(self, invite: Invite) -> None:
        self._tasks.begin(self._invite(invite), "invitation")

    def invited(self, node: str, invitation: Invitation) -> None:
        self.dispatcher.neighbours.invited(node, invitation)

    def serve_rpc(self, message: RpcRequest | RpcControl, data: bytes) -> None:
        self._rpcs.receive(message, data)

    def drain(self, grace_s: float) -> None:
        self.dispatcher.guests.leave()
        self._tasks.begin(self._drain(grace_s), "end")

    def has_no_node(self) -> None:
        os._exit(0)

    def fail(self, name: str, error: BaseException) -> None:
        """Without its sockets or routes this process is of no use: the node starts another one."""
        log.critical("gateway fails", extra={"task": name}, exc_info=error)
        os._exit(1)  # at once: it may hold keys that the lost message would have revoked

    async def _invite(self, invite: Invite) -> None:
        self._link.answer(Seen(invite.id, invitation=await self.dispatcher.guests.invite(invite.node)))

    async def _drain(self, grace_s: float) -> None:
        stopping = Unavailable("this node is stopping: send the request to another one")
        # Before the connections are closed, so that clients of streams get the error.
        asyncio.get_running_loop().call_later(grace_s / 2, self.models.streams.fail_all, stopping)
        await asyncio.gather(*(server.close(grace_s) for server in self._servers))
        self.models.streams.fail_all(stopping)
        self.ended.set()


async def _run(control: int) -> None:
    loop = asyncio.get_running_loop()
    link = NodeLink(Packets(socket.socket(fileno=control)), loop.time)
    logging.getLogger().addHandler(ToNode(link))
    logging.getLogger().setLevel(logging.INFO)
    process = link.gateway = Process(loop, link, time.monotonic)
    loop.add_reader(link.fileno(), link.readable)
    while not process.ended.is_set():
        with suppress(TimeoutError):
            await asyncio.wait_for(process.ended.wait(), COLLECT_S)
        gc.collect()
        give_back_free_memory()
    process.dispatcher.close()
    await process.reader.close()


def main() -> None:
    parent, control = map(int, sys.argv[1:3])
    die_with(parent)
    raise_limit()
    give_back_large_blocks(KEPT_BYTES)
    gc.freeze()  # to search all modules would hold up requests for some 20 ms
    gc.set_threshold(GARBAGE)
    try:
        import uvloop
    except ImportError:
        asyncio.run(_run(control))
        return
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_run(control))


if __name__ == "__main__":
    main()
