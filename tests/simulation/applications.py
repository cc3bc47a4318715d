# A user who changes applications, tries versions and sends
# durable requests, and writes down what was promised.
#
# Rule 1: an application or trial is known by one number: the weight of its last variant, or 0 if it
#         is not there. Each change gives it another number, so a change that is lost or made again
#         shows.
# Rule 2: a change that was not acknowledged may happen at any later time. So its name is never
#         changed again, and may end with either number.
# Rule 3: an acknowledged durable request has its own answer, and only ever one.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

import msgspec

from idunno.base.errors import IdunnoError, NotFound
from idunno.coordinator.state_machine.schema.names import input_name, output_name
from idunno.scheduler.api.applications import (
    APPLICATIONS,
    PROMOTE,
    REMOVE_APPLICATION,
    SET_APPLICATION,
    Application,
    DeleteApplication,
    ListApplications,
    PromoteVersion,
    PutApplication,
    Stage,
    Variant,
)
from idunno.scheduler.api.calls import (
    DEPLOY,
    GET_JOB,
    GET_MODEL,
    ROLLBACK,
    DeployModel,
    FileVersion,
    GetJob,
    GetModel,
    RollbackModel,
)
from idunno.scheduler.api.durable import SUBMIT_REQUEST, DurableRequest, StoredResponse
from idunno.sdfs.client.file_client import source_of
from tests.simulation.clients import GET_S, PUT_S, VERIFY_S, Client
from tests.simulation.fakes.requests import answer_to

ASKED: Final = "asked"
"""The application that gets the durable requests."""
TRIED: Final = "tried"
"""The model that has the trials."""


class ApplicationUser:
    def __init__(self, client: Client) -> None:
        self._client, self._rng, self._promises, self._found = client, client.rng, client.promises, client.world.found
        self._possible: dict[str, set[int]] = {}  # by name
        self._requests: dict[str, bytes] = {}  # their inputs, by job
        self._answers: dict[str, bytes] = {}

    async def work(self) -> None:
        while not self._client.stopping and self._number(ASKED) != 1:
            await self._change(ASKED, 1, "application", self._set(ASKED, 1))  # always the same, so it may be repeated
        await self._client.deploy(TRIED)
        changes = 0
        while not self._client.stopping:
            await asyncio.sleep(self._rng.random())
            changes += 1
            work = self._rng.choice([self._application, self._trial, self._request])
            await work(1 + changes % 99)

    async def verify(self) -> None:
        for name in self._possible:
            await self._check(name, VERIFY_S)
        if self._requests:
            await self._deploy_if_missing()
        for job in self._requests:
            end = self._client.loop.time() + 90.0
            while not await self._check_answer(job, VERIFY_S):
                if self._client.loop.time() > end:
                    self._found(f"durable request {job} has no answer 90 s after everything is well")
                    return
                await asyncio.sleep(0.5)
            self._promises.count("request answered")

    # -- applications and trials -------------------------------------------------------------------

    async def _application(self, number: int) -> None:
        name = f"app-{sum(len(one) > 1 for one in self._possible.values())}"
        if self._number(name) and self._rng.random() < 0.3:
            await self._change(
                name, 0, "application", self._call(REMOVE_APPLICATION, DeleteApplication(name, self._id()))
            )
        else:
            await self._change(name, number, "application", self._set(name, number))

    async def _trial(self, percent: int) -> None:
        before = self._number(TRIED)
        if before is None:
            return
        if not before:
            await self._change(TRIED, percent, "trial", self._deploy_on_trial(percent))
        elif (chance := self._rng.random()) < 0.5:
            await self._change(TRIED, percent, "trial", self._call(PROMOTE, PromoteVersion(TRIED, percent, self._id())))
        elif chance < 0.75:
            await self._change(TRIED, 0, "trial", self._call(PROMOTE, PromoteVersion(TRIED, 100, self._id())))
        else:
            await self._change(TRIED, 0, "trial", self._call(ROLLBACK, RollbackModel(TRIED, self._id())))

    async def _set(self, name: str, number: int) -> None:
        application = Application(name, [Stage([Variant("model", weight=number)])])
        await self._call(SET_APPLICATION, PutApplication(application, self._id(), missing_models=True))

    async def _deploy_on_trial(self, percent: int) -> None:
        request = self._id()
        name = f".idunno/models/{TRIED}/{request}/weights.onnx"
        files = [FileVersion("weights.onnx", name, await self._put(name, b"weights"))]
        await self._call(DEPLOY, DeployModel(TRIED, "onnx", files, request, workers=1, trial=percent))

    async def _change(self, name: str, number: int, what: str, change: Awaitable[object]) -> None:
        self._possible.setdefault(name, {0}).add(number)
        try:
            await change
            self._possible[name] = {number}
            self._promises.count(what)
            await self._check(name, GET_S)
        except IdunnoError as error:
            self._promises.count(f"{what}: {error.code}")

    async def _check(self, name: str, timeout_s: float) -> None:
        listed = (await self._call(APPLICATIONS, ListApplications(name=name), timeout_s)).applications
        number = listed[0].variants()[-1].weight if listed else 0
        if number not in self._possible[name]:
            self._found(f"{name} was acknowledged as {sorted(self._possible[name])}, and is {number}")

    def _number(self, name: str) -> int | None:
        """None: it is not known."""
        possible = self._possible.get(name, {0})
        return next(iter(possible)) if len(possible) == 1 else None

    # -- durable requests --------------------------------------------------------------------------

    async def _request(self, _: int) -> None:
        job, content = self._id(), self._rng.randbytes(self._rng.choice([20, 20, 5_000]))
        try:
            request = DurableRequest(job, ASKED, await self._put(input_name(job), content), "", job)
            await self._call(SUBMIT_REQUEST, request)
            self._requests[job] = content
            self._promises.count("request")
            older = self._rng.choice(list(self._requests))
            await self._call(SUBMIT_REQUEST, DurableRequest(older, ASKED, 0, "", older))  # as with the same key
            await self._check_answer(older, GET_S)
        except IdunnoError as error:
            self._promises.count(f"request: {error.code}")

    async def _deploy_if_missing(self) -> None:
        """Faults may have prevented every deploy of the model that the requests wait for."""
        try:
            if (await self._call(GET_MODEL, GetModel("model"))).state != "failed":
                return
        except NotFound:
            pass
        await self._client.deploy("model")

    async def _check_answer(self, job: str, timeout_s: float) -> bool:
        """Returns whether it has one."""
        try:
            info = await self._call(GET_JOB, GetJob(job), timeout_s)
        except NotFound as error:
            self._found(f"durable request {job} was acknowledged, the cluster says {error}")
            return False
        if info.finished is None:
            if job in self._answers:
                self._found(f"durable request {job} was answered, and is {info.state} again")
            return False
        got = await self._client.get(output_name(job, 0), None, timeout_s)
        if isinstance(got, IdunnoError):
            raise got
        version, line = got
        output = msgspec.json.decode(line, type=StoredResponse).output
        if output is None or msgspec.json.decode(output[0])[0] != answer_to(self._requests[job]):
            self._found(f"durable request {job} does not have its answer, but {line[:300]!r}")
        if (version, info.done) != (1, 1) or self._answers.setdefault(job, line) != line:
            self._found(f"durable request {job} has got a second answer")
        return True

    # -- inside ------------------------------------------------------------------------------------

    def _id(self) -> str:
        return f"{self._rng.getrandbits(128):032x}"

    async def _put(self, name: str, content: bytes) -> int:
        files = self._client.files
        return (await files.put(source_of(content), name, size=len(content), timeout_s=PUT_S, system=True)).version

    async def _call(self, method: Any, request: Any, timeout_s: float = PUT_S) -> Any:
        return await self._client.session.call(method, request, timeout_s=timeout_s)
