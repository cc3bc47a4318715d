"""Real processes of served_app.py behind gateways."""

import asyncio
import json
import shutil
import time
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import msgspec
from msgspec.structs import replace

from idunno.gateway.inference.core.request import Body, ModelRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.inference.web import WebClientRequest, WebResponse
from idunno.ipc.control import Load
from idunno.ipc.packets import Packets
from idunno.models.hosted.web import WebRequest
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Launch
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.processes.runner import ProcessRole
from tests.integration.gateway.nodes import Nodes
from tests.support.worker import until
from tests.unit.gateway.fake_replicas import Request, has_replica, invite, world

WAIT = b'{"wait":1}'


class Client(WebClientRequest):
    status, error, has_room = 0, None, True

    def __init__(self, service, body):
        super().__init__(service, service.endpoint("m"), Body(body), object(), "ann", 0.0, "")
        self.body = bytearray()

    def send_head(self, status, headers):
        self.status = status

    def send_chunk(self, value):
        self.body += value
        return self.has_room

    def respond(self, outputs):
        if isinstance(outputs, WebResponse):
            self.status, self.body = outputs.status, outputs.body

    def refuse(self, error):
        self.error = error

    def __await__(self):
        yield from until(lambda: self.finished).__await__()
        return self


class Site(Nodes):
    """Clients call the gateway `here`, and the processes are `there`. It plays their nodes."""

    def __init__(self, folder, stack, here, there):
        self.folder, self.stack, self.here, self.there = folder, stack, here, there
        self.service = InferenceService(here.dispatcher, time.monotonic)
        self.channels, self.printed, self.routes = ProcessChannels(), [], {}
        self.channels.log_of = lambda *_: self.printed.extend
        super().__init__(stack, here, there)

    async def start(self, version=1, route="/predict", toml="", health="", sender=None, **fields):
        folder = self.folder / f"v{version}"
        folder.mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name("served_app.py"), folder)
        (folder / "model.toml").write_text(toml)
        entry = {"entry": "served_app.py", "api": "", "launch": Launch("served_app:app", route)}
        (folder / ENTRY).write_bytes(msgspec.json.encode(entry))
        spec = ProcessSpec(open_gate=sender and sender.open_gate)
        self.runner = await ChildFactory(Sandboxes(str(self.folder / str(time.time_ns()))), channels=self.channels)(
            spec
        )
        self.stack.push_async_callback(self.runner.close)
        request, role = Load(str(folder), "web", 1, health=health), ProcessRole("m", version, is_writable=True)
        loaded = await self.runner.load(request, role, timeout_s=30)
        *_, self.channel = self.channels
        self.routes[version] = ModelRoute(
            model="m", version=version, state="deployed", signature=loaded.signature, holders=("n2",)
        )
        first, *others = self.routes.values()
        for gateway in (self.here, self.there):
            gateway.dispatcher.change_routes([replace(first, others=tuple(others), **fields)], [])
        packets, gate = Packets(self.channel.gateways.dup()), sender and sender.open_gate()
        self.there.dispatcher.open(self.channel.number, ("m", version), packets, gate)

    def post(self, path, body=b"", headers=()):
        client = Client(self.service, body)
        client.submit(WebRequest("POST", path.encode(), headers=list(headers)))
        return client

    async def notes(self, once=lambda notes: True):
        async with asyncio.timeout(20):
            while not once(notes := json.loads((await self.post("/notes")).body)):
                pass
        return notes


@asynccontextmanager
async def served(folder, way="local", **settings):
    async with world() as here, world() as there, AsyncExitStack() as stack:
        site = Site(folder, stack, here, here if way == "local" else there)
        await site.start(**settings)
        if way == "link":
            await invite(here, there)
            await until(lambda: has_replica(here))
        yield site


def send_row(site, value):
    row = Request()
    row.content = Body(b"[%b]" % value, "json")
    site.here.dispatcher.submit(row)
    return row
