# Client methods about applications and rollouts (docs/guides/pipelines.md).
from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from idunno.base.errors import Incompatible, InvalidArgument, NotFound
from idunno.client.connection.base import DEPLOY_S, log, new_request
from idunno.client.serving.model_files import new_owner_in_words
from idunno.client.serving.models import Models
from idunno.client.serving.stage_notation import read_stage
from idunno.features.canary.api import CANARY, SET_RULE, CanaryReport, CanaryRule, GetCanary, SetCanaryRule
from idunno.scheduler.api.applications import (
    APPLICATION_STATS,
    CONFIGURE,
    PROMOTE,
    REMOVE_APPLICATION,
    SET_APPLICATION,
    STORED_MODEL,
    Application,
    ApplicationStats,
    ByApplication,
    ByVersion,
    ConfigureModel,
    DeleteApplication,
    ListApplications,
    ModelSettings,
    PromoteVersion,
    PutApplication,
    Stage,
)
from idunno.scheduler.api.calls import ModelInfo


class Applications(Models):
    async def set_application(
        self,
        name: str,
        stages: Sequence[str | Stage],
        *,
        latency_ms: float = 0.0,
        default: Any = None,
        input_type: str = "",
        cache_s: int = 0,
        durable: bool = False,
        labels: Mapping[str, str] | None = None,
    ) -> bool:
        """Create or replace the application `name`, and return whether anything changed.

        Call it with `predict`, like a model. Each stage's output is the next stage's input. A stage
        is a Stage or a string: "digits", "digits@1=90,digits@2=10", "a,b=shadow", "a+b" (joined),
        "cat:a,else:b" (routed by the previous output), "a/label" (one field of the output).
        `default` is returned after `latency_ms`, and while a model is unavailable. `input_type`
        rejects other inputs, `cache_s` caches responses, `durable` stores each request, and
        `labels` are your own metadata. Raises InvalidArgument, NotFound (a model or version).

        >>> await cluster.set_application("reader", ["digits/label"], latency_ms=20, default=0)
        """
        listed = [stages] if isinstance(stages, (str, Stage)) else stages
        found = [read_stage(stage) if isinstance(stage, str) else stage for stage in listed]
        labelled = dict(labels or {})
        return await self.put_application(
            Application(name, found, labelled, input_type, latency_ms, default, cache_s, durable)
        )

    async def put_application(
        self, application: Application, *, only_new: bool = False, missing_models: bool = False
    ) -> bool:
        """Like `set_application`, for an Application such as `applications` returns.

        With `only_new`, raises Conflict if it exists. With `missing_models` it may name models that
        are not deployed yet, and keeps awaiting those in `awaited`.

        >>> reader = await cluster.application("reader")
        >>> await cluster.put_application(reader)
        """
        try:
            json.dumps(application.default, allow_nan=False)
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"the default of {application.name} is not a JSON value: {error}") from None
        request = PutApplication(application, new_request(), only_new, missing_models)
        return (await self._change_routes(SET_APPLICATION, request)).changed

    async def applications(self, name: str = "") -> list[Application]:
        """List the applications and model rollouts, sorted by name, or only those called `name`.

        >>> [one.name for one in await cluster.applications()]
        """
        return await self._list_applications(ListApplications(name=name))

    async def application(self, name: str) -> Application:
        """Return the application `name`, or else the rollout of that model. Raises NotFound.

        >>> (await cluster.application("reader")).stages
        """
        found = await self.applications(name) if name else []
        if not found:
            raise NotFound(
                f"there is no application {name[:80]!r}, and no rollout of such a model; see `idunno app ls`"
            )
        return found[0]

    async def application_stats(self, application: str | Application) -> ApplicationStats:
        """Return each variant's request counts on all nodes, and how often its outputs differed.

        Only canaries and shadows are compared. Raises NotFound.

        >>> (await cluster.application_stats("reader")).variants
        """
        found = await self.application(application) if isinstance(application, str) else application
        return await self._call(APPLICATION_STATS, ByApplication(found.name, found.trial))

    application_figures = application_stats  # the name of earlier releases

    async def remove_application(self, name: str) -> None:
        """Remove an application. Its models stay deployed. Raises NotFound.

        >>> await cluster.remove_application("reader")
        """
        await self._change_routes(REMOVE_APPLICATION, DeleteApplication(name, new_request()))

    async def promote(self, model: str, percent: int = 100) -> ModelInfo:
        """Promote a model's canary or shadow version, or give it `percent` of the requests.

        With 0 it becomes a shadow. `rollback` aborts the rollout. Raises NotFound (there is no
        rollout), Conflict (the version has failed).

        >>> await cluster.deploy("digits", "digits.onnx", canary=10)
        >>> await cluster.promote("digits")
        """
        deadline = self._deadline(DEPLOY_S)
        owner = await self._owner(model)
        info = await self._call(PROMOTE, PromoteVersion(model, percent, new_request()), deadline)
        info = await self._deployed(info, deadline, None)
        if owner not in ("", info.owner):
            log.warning("%s", new_owner_in_words(model, owner, info.owner, is_later=percent < 100))
        return info

    async def set_rule(self, model: str, rule: CanaryRule | str | None) -> None:
        """Let the cluster promote or roll back a model's canary or shadow; None removes the rule.

        A string such as "errors=1%,latency=50%,accuracy=2%,time=10m" says how much worse than the
        stable version it may be, and the least time before a promotion. Raises NotFound (there is
        no rollout), InvalidArgument (also for `accuracy` if the model keeps no predictions).

        >>> await cluster.deploy("digits", "digits.onnx", canary=10)
        >>> await cluster.set_rule("digits", idunno.CanaryRule(errors=0.01, latency=0.5))
        """
        request = SetCanaryRule(model, await self._checked_rule(model, rule), new_request())
        try:
            await self._change_routes(SET_RULE, request)
        except Incompatible as error:
            raise Incompatible(f"a rule needs all nodes upgraded, and `idunno upgrade`: {error}") from None

    async def canary(self, model: str) -> CanaryReport | None:
        """Return how a model's canary stands against its rule, or else the last decision of a rule.

        None: there is neither. Raises NotFound.

        >>> await cluster.canary("digits")
        """
        return (await self._call(CANARY, GetCanary(model))).report

    async def model_settings(self, model: str, version: int = 0) -> ModelSettings:
        """Return the worker counts, batch size and weight of a version. Raises NotFound.

        Version 0 means the serving version.

        >>> (await cluster.model_settings("digits")).workers
        """
        return (await self._call(STORED_MODEL, ByVersion(model, version))).settings

    async def configure(self, settings: ModelSettings) -> bool:
        """Change the settings of a version without a deploy. Returns whether anything changed.

        >>> await cluster.configure(idunno.ModelSettings("digits", version=1, workers=2))
        """
        return (await self._call(CONFIGURE, ConfigureModel(settings, new_request()))).changed
