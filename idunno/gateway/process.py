# The process that serves a node's online requests, started as `python -m idunno.gateway.process`.
#
# Rule 1: the process ends with the node. What it needs comes over its socket to the node
#         (messages.py). It has no secrets of the node, unless it serves other machines with the
#         node's certificate, or those of the domain.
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
from ssl import SSLContext
from typing import Final

from idunno.base.malloc import give_back_free_memory, give_back_large_blocks
from idunno.base.open_files import raise_limit
from idunno.base.safe_logs import text_of, trace_of
from idunno.base.tasks import Tasks
from idunno.gateway.access.core.keys import Keys
from idunno.gateway.app_links import AppLinks
from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.control.messages import (
    Address,
    ChannelCloses,
    ClosedIfIdle,
    CloseIfIdle,
    ControlResponse,
    Drain,
    Drained,
    FailedRequests,
    FromNode,
    GetStats,
    Invite,
    Invited,
    Kept,
    Listen,
    Readiness,
    Routes,
    RpcControl,
    RpcRequest,
    ServeDomain,
    ValidKeys,
    Woken,
    encode,
)
from idunno.gateway.domain import DomainServers
from idunno.gateway.http.tls import HTTP_1, HTTP_2, following_context
from idunno.gateway.inference.core.request import InferenceRequest, Stopping
from idunno.gateway.inference.core.web_calls import WebCall
from idunno.gateway.inference.dispatcher import Dispatcher
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.inference.spinning import LoopSpinner
from idunno.gateway.protocols.rpc.requests import RpcRequests
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.reader_process import ReaderProcess
from idunno.gateway.server import HttpServer
from idunno.ipc.packets import Packets
from idunno.ipc.parent import die_with
from idunno.plugins.protocols import registry
from idunno.plugins.protocols.registry import GRPC

log = logging.getLogger("idunno.gateway")

GC_THRESHOLD: Final = 10_000
"""Allocations between garbage collections. Requests make many, and hardly any cycles."""
GC_INTERVAL_S: Final = 10.0
"""The interval of full collections: the threshold counts objects, but one error may hold a body of
megabytes."""
FREE_BYTES_KEPT: Final = 4 * 1024 * 1024
"""Free memory that is not returned to the system, so that a run of images needs no new pages."""
IDLE_CHECK_S: Final = 0.02
"""How often a draining gateway looks whether its work has ended."""
LAST_WORDS_S: Final = 0.5
"""Predictions are failed this long before a drain's deadline, so that clients get the error."""


class NodeLogHandler(logging.Handler):
    """Forwards this process's log records to the node's log."""

    def __init__(self, link: NodeLink) -> None:
        super().__init__(logging.INFO)
        self._link = link
        self._standard_fields = frozenset(vars(logging.makeLogRecord({})))

    def emit(self, record: logging.LogRecord) -> None:
        fields = {name: str(value)[:1000] for name, value in vars(record).items() if name not in self._standard_fields}
        if record.exc_info and record.exc_info[1] is not None:
            fields["trace"] = trace_of(record.exc_info[1])[-8000:]
        self._link.log(record.levelno, text_of(record)[:1000], fields)


class Process:
    """Implements node_link.Gateway."""

    def __init__(self, loop: asyncio.AbstractEventLoop, link: NodeLink, clock: Callable[[], float]) -> None:
        self.ended = asyncio.Event()
        self.dispatcher = Dispatcher(loop, link, clock)
        self.reader = ReaderProcess()
        self.service = InferenceService(self.dispatcher, clock, link.rng)
        self._app_links = AppLinks(self.service, self.reader.read)
        self._rpcs = RpcRequests(self.service, link.respond)
        self.service.kept.send = lambda model, chunk: link.respond(Kept(model), [chunk])
        self.service.failures.send = lambda batch: link.respond(FailedRequests(), [encode(batch)])
        self._link, self._keys = link, Keys(link.report_key)
        self._servers: list[HttpServer] = []
        self._host_names = HostNames()
        self._tasks = Tasks(self.fail)
        self._listen, self._has_routes = Listen("", []), asyncio.Event()
        self._domain = DomainServers(self._host_names, self._new_server, self._tasks)

    def listen(self, listen: Listen, sockets: Sequence[socket.socket]) -> None:
        self.dispatcher.node, self.dispatcher.inbound.address = listen.node, listen.peer_address
        self._listen = listen
        self._host_names.own |= frozenset(listen.own_names)
        for address, listener in zip(listen.addresses, sockets, strict=True):
            tls, http = None, self._new_server(address)
            if address.is_open:
                protocols = HTTP_2 if address.protocol == GRPC else HTTP_1
                tls = following_context(listen.certificate, listen.key, protocols, is_app_host=http.is_app_host)
            self._servers.append(http)
            self._tasks.begin(self._accept_clients(http, listener, tls), "listening")

    async def _accept_clients(self, http: HttpServer, listener: socket.socket, tls: SSLContext | None) -> None:
        if self._listen.routes_follow:
            await self._has_routes.wait()
        await http.listen(listener, tls)

    def serve_domain(self, state: ServeDomain, sockets: Sequence[socket.socket]) -> None:
        self._domain.change(state, sockets)

    def _new_server(self, address: Address) -> HttpServer:
        return HttpServer(
            self.dispatcher,
            hosts=self._listen.hosts,
            address=address,
            service=self.service,
            keys=self._keys,
            host_names=self._host_names,
            read_large=self.reader.read,
            connect=self._link.connect,
            report_keyless=self._link.report_keyless_caller,
            share=len(self._listen.addresses) + bool(address.cluster),
        )

    def open(self, number: int, key: tuple[str, int], packets: Packets, gate: socket.socket | None) -> None:
        self.dispatcher.open(number, key, packets, gate)

    def open_app_link(self, caller: str, target: str, channel: socket.socket, gate: socket.socket | None) -> None:
        self._app_links.open(caller, target, channel, gate)

    def accept_peer(self, connection: socket.socket) -> None:
        self.dispatcher.inbound.accept(connection)

    def submit(self, request: InferenceRequest) -> None:
        self.dispatcher.submit(request)

    def handle(self, message: FromNode, data: memoryview) -> None:
        match message:
            case RpcRequest() | RpcControl():
                self._rpcs.receive(message, bytes(data))
            case ValidKeys():
                self._keys.change(message.keys, self.service.clock())
            case Routes():
                self._change_routes(message)
            case ChannelCloses():
                self.dispatcher.drain_channel(message.number, without_deadline=message.without_deadline)
            case CloseIfIdle():
                self._link.respond(ClosedIfIdle(message.id, self.dispatcher.close_if_idle(message.number)))
            case Woken():
                self.dispatcher.on_woken(message)
            case Readiness():
                self._domain.set_readiness(message)
                for server in self._servers:
                    server.set_readiness(message)
            case Drain():
                self.dispatcher.drain()
                self._tasks.begin(self._drain(message), "end")
            case GetStats():
                self._link.respond(self._stats(message))
            case Invite():
                self._tasks.begin(self._invite(message), "invitation")
            case Invited():
                self.dispatcher.outbound.invited(message.node, message.invitation)

    def on_node_lost(self) -> None:
        os._exit(0)

    def fail(self, name: str, error: BaseException) -> None:
        """Without its sockets or routes this process is of no use: the node starts another one."""
        log.critical("gateway failed", extra={"task": name}, exc_info=error)
        os._exit(1)  # at once: it may hold keys that the lost message would have revoked

    def _change_routes(self, routes: Routes) -> None:
        self.dispatcher.set_absent(routes.absent)
        self.dispatcher.change_routes(routes.changed, routes.gone, is_caught_up=routes.is_caught_up)
        self._app_links.change(routes.app_links)
        self.service.forget(routes.gone)
        self.service.applications.change(routes.applications, routes.applications_gone)
        self.service.clashes = frozenset(routes.clashes)
        self.dispatcher.inbound.retain_nodes(routes.nodes)
        self.dispatcher.outbound.retain_nodes(routes.nodes)
        self._change_host_names(routes)
        self._has_routes.set()

    def _change_host_names(self, routes: Routes) -> None:
        has_other_hosts = self._host_names.assign(routes.hosts, routes.former_hosts)
        has_other_models = self._host_names.change_models([route.model for route in routes.changed], routes.gone)
        has_other_domain = self._host_names.set_domain(routes.domain_names)
        if has_other_hosts or has_other_models or has_other_domain:
            for server in (*self._servers, *self._domain.servers):
                if isinstance(server, HttpServer):
                    server.host_names_changed()

    def _stats(self, message: GetStats) -> ControlResponse:
        if message.health:
            return ControlResponse(message.id, failing=self.service.failing())
        self.service.kept.flush()  # the node has these once it has the response
        if message.counts:
            return ControlResponse(message.id, counts=self.service.all_counts())
        history, node = self.service.history, self.dispatcher.node
        return ControlResponse(
            message.id,
            history.last(
                node, after=message.after, limit=message.limit, only_traced=message.only_traced, wanted=message.wanted
            ),
        )

    async def _invite(self, invite: Invite) -> None:
        invitation = await self.dispatcher.inbound.invite(invite.node, at_node_port=invite.at_node_port)
        self._link.respond(ControlResponse(invite.id, invitation=invitation))

    async def _drain(self, drain: Drain) -> None:
        def fail_all() -> None:
            stopping = Stopping("this node is stopping: send the request to another one")
            self.service.calls.fail_all(stopping)
            self.dispatcher.fail_all(stopping)

        clock = asyncio.get_running_loop().time
        end_s = clock() + drain.app_grace_s - LAST_WORDS_S
        work = self._tasks.begin(self._finish_work(drain.app_grace_s), "drain")
        await asyncio.wait([work], timeout=drain.grace_s - LAST_WORDS_S)
        while not work.done() and (self._is_app_busy or self._is_transferring) and clock() < end_s:
            await asyncio.wait([work], timeout=IDLE_CHECK_S)
        if not work.done() or self._app_links.unused.is_set():
            fail_all()
        await asyncio.wait([work], timeout=LAST_WORDS_S)
        work.cancel()
        self.service.kept.flush()
        self.service.failures.flush()
        if not self._app_links.unused.is_set():  # the node stops their containers next, or else ends this process
            self.dispatcher.resume()
            self._link.respond(Drained())
            await self._app_links.unused.wait()
        self.ended.set()

    @property
    def _has_work(self) -> bool:
        inbound = self.dispatcher.inbound
        return bool(self._rpcs.open) or self.dispatcher.is_busy or inbound.is_sending() or inbound.may_get_batches()

    @property
    def _is_app_busy(self) -> bool:
        """A response that waits for a slow client has no step in the dispatcher."""
        calls = self.service.calls.open
        return self.dispatcher.is_app_busy or any(isinstance(one, WebCall) and one.pin is not None for one in calls)

    @property
    def _is_transferring(self) -> bool:
        return any(server.is_transferring for server in (*self._servers, *self._domain.servers))

    async def _finish_work(self, within_s: float) -> None:
        """Wait for the requests of clients, then for those of the node and of other gateways."""
        await asyncio.gather(*(server.close(within_s) for server in (*self._servers, *self._domain.servers)))
        idle_checks = 0
        with self._app_links.pausing(self.dispatcher.is_idle):  # or an app that polls its target would never let it end
            while idle_checks < 2:  # between them the last responses leave, and batches on their way arrive
                await asyncio.sleep(IDLE_CHECK_S)
                idle_checks = 0 if self._has_work else idle_checks + 1


async def _run(control: int) -> None:
    loop = asyncio.get_running_loop()
    link = NodeLink(Packets(socket.socket(fileno=control)), loop.time)
    logging.getLogger().addHandler(NodeLogHandler(link))
    logging.getLogger().setLevel(logging.INFO)
    process = link.gateway = Process(loop, link, time.monotonic)
    process.dispatcher.on_sent_alone = LoopSpinner(loop.call_soon).on_sent
    loop.add_reader(link.fileno(), link.on_readable)
    while not process.ended.is_set():
        with suppress(TimeoutError):
            await asyncio.wait_for(process.ended.wait(), GC_INTERVAL_S)
        gc.collect()
        give_back_free_memory()
    process.dispatcher.close()
    await process.reader.close()


def main() -> None:
    parent, control = map(int, sys.argv[1:3])
    die_with(parent)
    for name in registry.ALWAYS_ON:  # now, so that they are frozen too, and no request waits for them
        registry.load(name)
    os.write(1, b"\n")  # tells the node that the imports are done
    os.dup2(2, 1)  # it reads no more of that pipe
    raise_limit()
    give_back_large_blocks(FREE_BYTES_KEPT)
    gc.freeze()  # scanning all modules would block requests for about 20 ms
    gc.set_threshold(GC_THRESHOLD)
    try:
        import uvloop
    except ImportError:
        asyncio.run(_run(control))
        return
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_run(control))


if __name__ == "__main__":
    main()
