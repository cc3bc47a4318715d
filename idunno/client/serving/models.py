# Client methods that deploy models, and that answer questions about them.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from typing import Final

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument, ModelFailed
from idunno.base.ids import check_label
from idunno.client.connection.base import DEPLOY_S, POLL_PAUSE_S, Deadline, new_request
from idunno.client.serving.model_files import ModelFiles
from idunno.client.serving.setup_progress import setup_told
from idunno.client.serving.signatures import to_know
from idunno.models.examples import example_or_path
from idunno.models.kinds import find_model
from idunno.scheduler.api.calls import (
    ASSIGNMENTS,
    BATCH_SIZE,
    DEPLOY,
    EXPLAIN,
    GET_MODEL,
    MODELS,
    RATES,
    ROLLBACK,
    TIMES,
    UNDEPLOY,
    BatchSize,
    ByModel,
    DeployModel,
    Explain,
    Explanation,
    GetModel,
    ListAssignments,
    ListModels,
    ModelInfo,
    Rates,
    RollbackModel,
    Times,
    UndeployModel,
    WorkerRow,
)
from idunno.wire.calls import Empty

REASON_CHARS: Final = 240
"""The most characters of a reason in an error, so that the error is readable as one line."""
FAILURE_CHARS: Final = 900
"""The same for a deploy, whose reason ends with the last lines of a model or an installer."""


log = logging.getLogger("idunno.client")


class Models(ModelFiles):
    async def deploy(
        self,
        model: str,
        path: str | os.PathLike[str],
        *,
        workers: int = 0,
        batch_size: int = 0,
        weight: float = 1.0,
        workers_min: int = 0,
        workers_max: int = 0,
        api: str = "",
        canary: int = 0,
        shadow: bool = False,
        sent: Callable[[int, int], None] | None = None,
        progress: Callable[[ModelInfo], None] | None = None,
        told: Callable[[str], None] | None = None,
    ) -> ModelInfo:
        """Serve the model in the local `path` as `model`, and wait until it is ready.

        An earlier version serves until then, and goes on if the new one cannot be set up.
        `path` is a model's file, which is sent with the files that it names and the .toml file of
        the same name, or its folder (docs/models.md), or "example:echo", "example:iris" or
        "example:diabetes", which come with idunno. `api` names the entry point of a model that
        has several. If a number is zero, the scheduler chooses it. With `canary` the earlier
        version goes on serving, and this one answers so many percent of the requests; as a `shadow`
        it is only compared. `promote` or `rollback` ends that trial (docs/applications.md).
        `sent(done, total)` is called with the bytes that were sent, `progress` at every change
        of state, and `told` with what the user should know about the model; by default that goes
        to the log. Raises InvalidArgument, OSError, ModelFailed (with each worker's reason),
        DeadlineExceeded (it may still succeed).

        >>> await cluster.deploy("digits", "digits.onnx")
        """
        deadline = self._deadline(DEPLOY_S)
        check_label("model", model)
        if canary and shadow:
            raise InvalidArgument("a version is a canary, which answers, or a shadow, which does not: choose one")
        found = await asyncio.to_thread(find_model, example_or_path(path), api)
        tell = told or log.warning
        for text in found.notes:
            tell(text)
        if len(found.local) > 1:
            (told or log.info)(f"{path} is sent as {found.listed()}")
        request = new_request()
        files = await self._put_model(model, request, found, deadline, sent)
        try:
            info = await self._ask(
                DEPLOY,
                DeployModel(
                    model=model,
                    runtime=found.runtime,
                    files=files,
                    request=request,
                    workers=workers,
                    batch_size=batch_size,
                    weight=weight,
                    workers_min=workers_min,
                    workers_max=workers_max,
                    trial=canary if canary or shadow else None,
                ),
                deadline,
            )
        except IdunnoError as error:
            await self._discard_model(files, error)
            raise
        async with setup_told(self.session, model, info.version, deadline, told or log.info):
            info = await self._deployed(info, deadline, progress)
        signature = await self._stored_signature(info, deadline)
        for text in to_know(model, signature) if signature is not None else ():
            tell(text)
        return info

    async def _deployed(
        self, info: ModelInfo, deadline: Deadline, progress: Callable[[ModelInfo], None] | None
    ) -> ModelInfo:
        version = info.version
        while True:
            if progress is not None:
                progress(info)
            if info.version > version:
                raise ModelFailed(f"{info.model} version {version} was replaced by version {info.version} meanwhile")
            if info.state == "deployed":
                await self._spread_news()
                return info
            if info.state == "failed":
                why = shortened(_why(info), FAILURE_CHARS)
                raise ModelFailed(f"{info.model} version {version} failed: {why}; correct that and deploy it again")
            new = await self._poll(GET_MODEL, _changed_since(info), deadline)
            if new is None:
                raise DeadlineExceeded(
                    f"{info.model} is not deployed after {deadline.total_s:g} s ({_waits(info)}); "
                    f"it goes on: see `idunno explain {info.model}`"
                )
            if new == info:
                await asyncio.sleep(POLL_PAUSE_S)
            info = new

    async def rollback(self, model: str, to: int | None = None) -> ModelInfo:
        """Let the version that served before serve again, or version `to`, and wait until it does.

        The present version serves until then. While a new version is being set up, that is given up
        instead. Raises NotFound (no such version is kept), ModelFailed (with each worker's reason),
        DeadlineExceeded (it may still succeed).

        >>> (await cluster.rollback("digits")).version
        """
        deadline = self._deadline(DEPLOY_S)
        if to is not None and to < 1:
            raise InvalidArgument(f"there is no version {to}: versions are 1 and more")
        info = await self._ask(ROLLBACK, RollbackModel(model, new_request(), to or 0), deadline)
        async with setup_told(self.session, model, info.version, deadline, log.info):
            return await self._deployed(info, deadline, None)

    async def undeploy(self, model: str) -> None:
        """Stop serving a model. Raises NotFound.

        >>> await cluster.undeploy("digits")
        """
        await self._change_routes(UNDEPLOY, UndeployModel(model, new_request()))

    async def models(self, *, own: bool = False) -> list[ModelInfo]:
        """List the models, sorted by name.

        `own`: as one node last heard of them, which needs no quorum, and may be out of date.

        >>> [row.model for row in await cluster.models() if row.state == "deployed"]
        """
        found: list[ModelInfo] = []
        while True:
            answer = await self._ask(MODELS, ListModels(found[-1].model if found else "", own))
            found += answer.models
            if not answer.more or not answer.models:
                return found

    async def model(self, model: str) -> ModelInfo:
        """Tell version, state and workers of a model. Raises NotFound.

        >>> (await cluster.model("digits")).state
        """
        return await self._ask(GET_MODEL, GetModel(model))

    async def batch_size(self, model: str, batch_size: int) -> ModelInfo:
        """Set how many queries a task has from now on; with 0 the scheduler chooses.

        >>> await cluster.batch_size("digits", 64)
        """
        return await self._ask(BATCH_SIZE, BatchSize(model, batch_size, new_request()))

    async def rates(self) -> Rates:
        """Tell how many queries a second each model has answered in the last 10 s.

        >>> {row.model: row.rate for row in (await cluster.rates()).models}
        """
        return await self._ask(RATES, Empty())

    async def times(self, model: str) -> Times:
        """Tell how long a model takes for a query, in seconds: mean, median and percentiles.

        >>> (await cluster.times("digits")).p95
        """
        return await self._ask(TIMES, ByModel(model))

    async def assignments(self) -> list[WorkerRow]:
        """List the workers by name, with their models and the task that each works on.

        >>> await cluster.assignments()
        """
        found: list[WorkerRow] = []
        while True:
            answer = await self._ask(ASSIGNMENTS, ListAssignments(found[-1].node if found else ""))
            found += answer.workers
            if not answer.more or not answer.workers:
                return found

    async def explain(self, what: str) -> Explanation:
        """Tell why a model, job or node is where it is, and what it waits for. Raises NotFound.

        >>> (await cluster.explain("digits")).waits_for
        """
        return await self._ask(EXPLAIN, Explain(what))


def _changed_since(seen: ModelInfo) -> Callable[[float], GetModel]:
    return lambda wait_s: GetModel(seen.model, wait_s, seen)


def shortened(reason: str, most: int = REASON_CHARS) -> str:
    """A reason cut to fit one line. `idunno explain` shows all of it."""
    line = " ".join(reason.split())
    return line if len(line) <= most else line[:most].rstrip() + " ..."


def _why(info: ModelInfo) -> str:
    reasons = [f"{worker.node}: {worker.error}" for worker in info.workers if worker.error] or info.failures
    return info.reason or "; ".join(reasons[:3]) or "no reason was given"


def _waits(info: ModelInfo) -> str:
    ready = sum(worker.state == "ready" for worker in info.workers)
    missing = [worker.node for worker in info.workers if worker.state != "ready"]
    return f"{ready} of {len(info.workers)} workers ready" + (f", not {', '.join(missing[:5])}" if missing else "")
