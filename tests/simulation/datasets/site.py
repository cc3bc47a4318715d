"""A simulated cluster with a lake, and what its user does."""

from __future__ import annotations

from itertools import count

from idunno.features.datasets.api import DATASET_REPORT, START_DATASET, GetReport, StartDataset
from idunno.features.locations.api import ADD_LOCATION, AddLocation, Location
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.scheduler.api.calls import CANCEL, GET_JOB, GetJob, JobInfo, JobRequest
from idunno.sdfs.client.file_client import source_of
from tests.simulation.clients import Client, Promises
from tests.simulation.fakes.stores import Lake
from tests.simulation.world import World

ROOTS = {"s3": "s3://lake/", "folder": "file:///lake/", "sdfs": "sdfs:lake/"}


class Site:
    def __init__(self, world: World, store: str) -> None:
        self.world, self.store = world, store
        self.root = ROOTS[store]
        self.lake = Lake()
        self.client = Client(world, 1, Promises())
        self.job = ""  # the newest
        self._jobs = (f"{number:x}".ljust(32, "0") for number in count(1))
        for machine in world.machines:
            machine.lake = self.lake

    async def begin(self) -> None:
        self.world.start()
        await self.world.add_admin()
        await self.add_location()

    async def call(self, method, request, client=None):
        client = client or self.client
        return await client.inside(lambda: client.session.call(method, request, timeout_s=60))

    async def add_location(self) -> None:
        if self.store != "sdfs":
            await self.call(ADD_LOCATION, AddLocation(Location(url=self.root, write=(self.root,))))

    async def deploy(self, model: str, weights: bytes, workers: int = 0) -> None:
        assert await self.client.inside(lambda: self.client.deploy(model, weights, workers))

    async def put(self, name: str, content: bytes | None) -> None:
        """None deletes the file."""
        client = self.client
        if self.store != "sdfs":
            self.lake.set(self.root + name, content)
        elif content is None:
            await client.inside(lambda: client.files.delete(f"lake/{name}"))
        else:
            await client.inside(lambda: client.files.put(source_of(content), f"lake/{name}", timeout_s=60))

    async def start(self, model: str = "model", output: str = "out/", client=None, **options) -> str:
        job = self.job = next(self._jobs)
        spec = DatasetSpec(model=model, input=f"{self.root}in/", output=self.root + output, format="jsonl", **options)
        self.world.trace.tell("run starts", job=job)
        await self.call(START_DATASET, StartDataset(job, spec), client)
        return job

    async def ended(self, job: str, client=None) -> JobInfo:
        """The world's time limit is its deadline."""
        while (info := await self.call(GET_JOB, GetJob(job, 5.0, end_only=True), client)).finished is None:
            self.world.trace.note("run waits", info.reason)
        self.world.trace.tell("run ends", state=info.state, reason=info.reason)
        return info

    async def cancel(self, job: str) -> None:
        await self.call(CANCEL, JobRequest(job, request=f"cancel-{job}"))

    async def report(self, job: str):
        return await self.call(DATASET_REPORT, GetReport(job))
