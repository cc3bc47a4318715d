# Client methods that deploy models, roll them out, and report on them.
from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from idunno.base.errors import (
    InvalidArgument,
    NotFound,
)
from idunno.client.connection.base import DEPLOY_S, Base, log, new_request
from idunno.client.deploy import removals
from idunno.client.deploy.setup_progress import reporting_setup
from idunno.client.serving.applications import applications_calling
from idunno.client.serving.model_files import new_owner_in_words, owner_of
from idunno.features.config.client import config_of, stored_config
from idunno.features.gpus.client import warn_of_unopened_gpus
from idunno.features.schedules.api import SCHEDULES
from idunno.features.streams.api import STREAMS
from idunno.features.volumes.client import await_last_copy, volumes_of
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.scheduler.api.applications import (
    CHECK_UNDEPLOY,
    CONFIGURE,
    PROMOTE,
    STORED_MODEL,
    ByVersion,
    ConfigureModel,
    ModelSettings,
    PromoteVersion,
    Removal,
)
from idunno.scheduler.api.calls import (
    BATCH_SIZE,
    GET_MODEL,
    MODELS,
    ROLLBACK,
    SET_STOPPED,
    UNDEPLOY,
    BatchSize,
    ByModel,
    GetModel,
    ListModels,
    ModelInfo,
    RollbackModel,
    StopModel,
    UndeployModel,
    gpu_outage_in_words,
)
from idunno.scheduler.api.canary import CANARY, SET_RULE, CanaryReport, CanaryRule, GetCanary, SetCanaryRule
from idunno.scheduler.api.setup import RESTART, RESTART_S
from idunno.wire.calls import Empty


class Models(Base):
    async def deploy(
        self,
        model: str,
        path: str | os.PathLike[str] | object,
        *,
        example: Any = None,
        expect: Any = None,
        workers: int = 0,
        batch_size: int | None = None,
        weight: float | None = None,
        workers_min: int | None = None,
        workers_max: int = 0,
        api: str = "",
        task: str = "",
        quantize: str = "",
        options: Mapping[str, object] | None = None,
        canary: int = 0,
        shadow: bool = False,
        strict: bool = False,
        must_answer: bool = True,
        rule: CanaryRule | str | None = None,
        reference: Any = None,
        reference_exclude: Sequence[str] = (),
        keep_owner: bool = False,
        yes: bool = False,
        require: Sequence[str] | None = None,
        device: str = "",
        gpus: int = 0,
        gpu_memory: int | str = 0,
        web: str = "",
        route: str = "",
        requirements: str | os.PathLike[str] | None = None,
        groups: Sequence[str] = (),
        extras: Sequence[str] = (),
        relax: bool = False,
        env: Mapping[str, str] | None = None,
        env_file: str | os.PathLike[str] | None = None,
        secrets: Sequence[str] = (),
        network: Sequence[int] = (),
        container: bool | None = None,
        command: str = "",
        release: bool | None = None,
        port: int = 0,
        python: str = "",
        apt: Sequence[str] = (),
        rebuild: bool = False,
        target: str = "",
        build_args: Mapping[str, str | None] | None = None,
        arguments: Sequence[str] = (),
        fetch: bool | None = None,
        warm: Sequence[str] = (),
        fetch_only: Sequence[str] = (),
        reset_options: bool = False,
        downloaded: Callable[[int, int], None] | None = None,
        sent: Callable[[int, int], None] | None = None,
        progress: Callable[[ModelInfo], None] | None = None,
        told: Callable[[str], None] | None = None,
    ) -> ModelInfo:
        """Deploy the model at `path` under the name `model`, and wait until it is ready.

        The previous version serves until then, and keeps serving if the new one fails to load.
        `path` is a model folder, a model file (sent with the files that it references and the .toml
        file of the same name), or a built-in example: "example:echo", "example:iris" or
        "example:diabetes". `api` names the entry point if the model has several.

        A project's folder is deployed as it is (`idunno docs your-project`). `web` names its
        FastAPI or Flask app as "MODULE:NAME", and `route` a POST route without side effects, which
        then takes rows. `requirements` is the file that lists its packages, and `groups` and
        `extras` select dependency groups and extras in it. With `relax`, pins
        without a wheel give way to the nearest releases. Its code gets the variables in `env`,
        and as secrets those in `env_file` and those that `secrets`
        names. It may connect to the TCP ports in `network`: see `idunno docs your-project`.

        With `container=True`, this machine's Podman or Docker builds the project's Dockerfile, or
        one that idunno writes for the version `python` and the Debian packages in `apt`. The name
        remembers that, until `container=False`. The strings "image:REGISTRY/NAME:TAG" and
        "image:./saved.tar" name an image that is already built. `command` is the line that starts
        its server, and `port` is where that listens. `arguments` go to the image's entry point, in
        place of its CMD. `target` is the Dockerfile's stage to build, and `build_args` has values
        for its ARGs, where None takes one from the environment: see `idunno docs containers`.

        Where idunno writes the Dockerfile, a change of code keeps the serving version's packages,
        and needs no engine. `rebuild=True` pulls the base image and installs all packages again.

        With `release=True`, a container runs the `release` line of the project's Procfile at every
        start, before its server. A redeploy reads that line again, until `release=False`.

        With `fetch=True`, the project starts once on this machine, with a network, and gets the
        requests in `warm`, such as 'POST /ask {"q": "hi"}'. What it downloads becomes part of this
        version and of later ones, until `fetch` is given again: see `idunno docs fetch`. Where its
        code chooses among several models, `fetch_only` names those to fetch.

        A redeploy keeps every argument that it leaves open, unless `reset_options` is set. Only
        those for one rollout and its checks do not last, such as `canary` and `expect`. Variables,
        secrets and ports become settings when the version takes over, and `set_config` removes
        them: see `idunno docs config`.

        In place of a path, give a fitted model of scikit-learn, XGBoost, LightGBM or CatBoost, and
        some rows as `example`. It serves only if the cluster answers them as the object does: the
        same labels, and numbers within 0.01 %, or a millionth of the largest output. The rows are
        not stored: see `idunno docs fitted-objects`.

        `expect` is a file or a DataFrame with rows, and with the outputs that your own environment
        gave for them, in a column such as `prediction`. A model of any kind then serves only if it
        reproduces them. These rows are not stored either: see `idunno docs new-versions`.

        The string "hf:ORG/NAME[@REVISION]" names a model on the Hugging Face Hub, which this
        machine downloads first. For such a model or its folder, `task` says what it does if its
        files do not, `quantize` chooses smaller weights, such as "int8" or "Q4_K_M", and `options`
        are settings of its kind.

        The string "s3://BUCKET/KEY" names a file or a prefix, which this machine downloads too.
        So it does "sdfs:NAME", and from MLflow "models:/NAME@ALIAS", "models:/NAME/VERSION" and
        "runs:/ID/PATH" (`idunno docs mlflow`). The version records its `source`.

        With "openai:URL[,URL...]", an admin deploys OpenAI-compatible servers that already run: see
        `idunno docs openai-api`. A container with a `task`, such as "chat", is served like these.

        `workers`, `workers_min` and `workers_max` set how many workers serve it, and `batch_size`
        the rows per task; by default the scheduler does. `weight` is its relative share of the
        throughput. With `canary`, the new version gets that percentage of the requests; as a
        `shadow`, its outputs are only compared. `promote` or `rollback` ends the rollout, or the
        cluster does by a `rule` (see `set_rule`). Drift is measured against the table `reference`,
        without the columns in `reference_exclude` (see `set_reference`).

        A web app has one process, unless `route`, several workers or its model.toml declare that it
        works with replicas: see `idunno docs web-apps`.

        It runs only on nodes that have all labels in `require`, and with `device="gpu"` on a GPU
        (experimental, and only for admins). Both default to the model.toml, and then to the serving
        version; `[]` and "cpu" lift them. Raises Conflict if no node fits.

        Each replica of a container reserves a whole card, `gpus` cards of one machine, or a share
        of `gpu_memory`, such as "8GB": see `idunno docs gpus`. Raises Conflict if none is free.

        A new version first answers recent rows of the serving one; `replay` of the response has the
        result. It is refused if it fails any, takes their columns in another order, or embeds texts
        into vectors that do not match; `must_answer=False` lets it serve. With `strict`, it is also
        refused if its inputs differ at all, or if the rows cannot be tried.

        Raises Conflict if a model would replace a web app, or if an admin would become the owner of
        another user's model, which `keep_owner` avoids. `yes` confirms all this, as `--yes` does.

        `downloaded(done, total)` and `sent(done, total)` are called with bytes, `progress` on every
        state change, and `told` with notices about the model, which are logged by default. Raises
        InvalidArgument, OSError, ModelFailed (with each worker's reason), DeadlineExceeded (it may
        still succeed); for a download also NotFound, PermissionDenied, Unavailable and Exhausted.

        >>> await cluster.deploy("digits", "digits.onnx")
        """
        from idunno.client.deploy.request import DeployRequest, Listener, Rollout
        from idunno.client.deploy.steps import run_deploy
        from idunno.models.kinds.repositories import Choices
        from idunno.planner.runs.options import ProjectOptions, as_build_args, as_names, as_path

        request = DeployRequest(
            model,
            path,
            api=api,
            choices=Choices.of(task, quantize, options or {}),
            project=ProjectOptions(
                web=web,
                route=route,
                requirements=as_path(requirements),
                groups=as_names(groups),
                extras=as_names(extras),
                relax=relax,
                env=env or {},
                env_file=as_path(env_file),
                container=container,
                command=command,
                release=release,
                port=port,
                python=python,
                apt=as_names(apt),
                rebuild=rebuild,
                target=target,
                build_args=as_build_args(build_args),
                arguments=as_names(arguments),
                fetch=fetch,
                warm=as_names(warm),
                fetch_only=as_names(fetch_only),
                reset=reset_options,
            ),
            counts=WorkerCounts(workers, workers_min or 0, workers_max),
            has_no_minimum=workers_min == 0,
            secrets=as_names(secrets),
            ports=network,
            needs=StatedNeeds.of(require, device, gpus=gpus, gpu_memory=gpu_memory),
            batch_size=batch_size,
            weight=weight,
            rollout=Rollout(canary=canary, shadow=shadow, rule=rule, strict=strict, must_answer=must_answer),
            keep_owner=keep_owner,
            yes=yes,
            example=example,
            expect=expect,
            reference=reference,
            reference_exclude=reference_exclude,
        )
        return await run_deploy(self, request, Listener(told, downloaded, sent, progress))

    async def restart(self, model: str) -> list[str]:
        """Replace a model's processes one by one, retry its failed workers, and return the nodes.

        Raises ModelFailed if a new process does not load. The remaining ones then keep serving.

        >>> await cluster.restart("churn")
        """
        from idunno.features.discarded.client.settling import keeping_files
        from idunno.features.stops.client import reporting_kills

        info = await self._call(GET_MODEL, GetModel(model))
        if len(info.replicas) == 1:
            log.warning("warning: an outage of %s begins: its only replica stops, and loads again on its GPU", model)
        deadline = self._deadline(RESTART_S)
        async with keeping_files(self, model, deadline), reporting_kills(self, model, log.warning):
            restarted = await self._call(RESTART, ByModel(model), deadline)
        await warn_of_unopened_gpus(self, info, log.warning)
        return restarted.nodes

    async def stop(self, model: str, *, told: Callable[[str], None] | None = None) -> ModelInfo:
        """End all processes of a model and release its GPUs, until `start`. Waits for their exit.

        Its versions, settings, host names and volume stay. Requests fail at once with NotReady,
        jobs wait, and deploys are refused. This is idempotent. `told` gets warnings, which are
        logged by default. Raises NotFound, PermissionDenied, Conflict (a deploy is under way).

        >>> await cluster.stop("digits")
        >>> await cluster.start("digits")
        """
        from idunno.features.discarded.client.settling import keeping_files
        from idunno.features.stops.client import awaiting_exits

        warn, deadline = told or log.warning, self._deadline(DEPLOY_S)
        async with keeping_files(self, model, deadline), awaiting_exits(self, model, warn, deadline):
            info = await self._change_routes(SET_STOPPED, StopModel(model, True, new_request()))
        await await_last_copy(self, model, warn)
        return info

    async def start(self, model: str) -> ModelInfo:
        """Start a model that was stopped, and wait until it serves. This is idempotent.

        Raises NotFound, PermissionDenied, NotReady (it is started, but waits for a node or a GPU),
        ModelFailed, DeadlineExceeded (it may still succeed).

        >>> (await cluster.start("digits")).state
        """
        from idunno.client.deploy.waiting import until_deployed
        from idunno.client.serving.first_load import until_loaded
        from idunno.models.timeouts import GPU_LOAD_S

        load_s, deadline = (await config_of(self, model)).load_timeout, self._deadline(DEPLOY_S)
        info = await self._call(SET_STOPPED, StopModel(model, False, new_request()), deadline)
        deadline.extend_default(load_s or (GPU_LOAD_S if info.gpus else 0.0))
        async with reporting_setup(self, info, deadline, log.info, log.warning, (), shows_log=bool(info.gpus)):
            info = await until_deployed(self, info, deadline, None)
            await until_loaded(self, model, deadline)
        await warn_of_unopened_gpus(self, info, log.warning)
        return info

    async def rollback(self, model: str, to: int | None = None) -> ModelInfo:
        """Roll back to the previous version, or to version `to`, and wait until it serves.

        The current version serves until then. If a new version is loading or in a rollout, it is
        aborted instead. Raises NotFound (no such version is kept), ModelFailed (with each worker's
        reason), DeadlineExceeded (it may still succeed).

        >>> (await cluster.rollback("digits")).version
        """
        from idunno.client.deploy.waiting import until_deployed
        from idunno.client.serving.stored import serving_version
        from idunno.features.config.client.lasting import keep_for_name
        from idunno.features.discarded.client.settling import await_last_writes, settle_files
        from idunno.features.stops.client import reporting_kills
        from idunno.features.volumes.client.conflicts import warn_of_conflicts
        from idunno.features.volumes.client.notices import explaining_files

        deadline = self._deadline(DEPLOY_S)
        if to is not None and to < 1:
            raise InvalidArgument(f"there is no version {to}: versions start at 1")
        owner = await owner_of(self, model)
        serving = await serving_version(self, model)
        if serving is not None and (to or not serving.history.coming) and (to or serving.before) in serving.versions:
            await keep_for_name(self, model, to or serving.before)
        settled = await settle_files(self, model)
        info = await self._call(ROLLBACK, RollbackModel(model, new_request(), to or 0), deadline)
        if info.causes_outage:
            log.warning("%s", gpu_outage_in_words(model))
        async with (
            explaining_files(self, model, info.version),
            reporting_kills(self, model, log.warning, deadline),
            reporting_setup(self, info, deadline, log.info, log.warning, (), shows_log=bool(info.gpus)),
        ):
            info = await until_deployed(self, info, deadline, None)
        await await_last_writes(self, model, settled, deadline)
        await warn_of_unopened_gpus(self, info, log.warning)
        if serving is not None:
            await warn_of_conflicts(self, model, serving.settings.version, info.version)
        if owner not in ("", info.owner):
            log.warning("%s", new_owner_in_words(model, owner, info.owner))
        return info

    async def promote(self, model: str, percent: int = 100, *, yes: bool = False) -> ModelInfo:
        """Promote a model's canary or shadow version, or give it `percent` of the requests.

        With 0 it becomes a shadow. `rollback` aborts the rollout. Raises NotFound (there is no
        rollout), Conflict (the version has failed, or without `yes`, its replay has).

        >>> await cluster.deploy("digits", "digits.onnx", canary=10)
        >>> await cluster.promote("digits")
        """
        from idunno.client.deploy.checking import confirm_promotion
        from idunno.client.deploy.waiting import until_deployed
        from idunno.features.discarded.client.settling import confirm_ending, keeping_files
        from idunno.features.stops.client import reporting_kills

        deadline = self._deadline(DEPLOY_S)
        owner = await owner_of(self, model)
        await confirm_promotion(self, model, yes=yes or percent == 0)
        async with keeping_files(self, model, deadline) as settled:
            await confirm_ending(self, model, settled, yes=yes or percent < 100)
            info = await self._call(PROMOTE, PromoteVersion(model, percent, new_request()), deadline)
            async with reporting_kills(self, model, log.warning, deadline):
                info = await until_deployed(self, info, deadline, None)
        if owner not in ("", info.owner):
            log.warning("%s", new_owner_in_words(model, owner, info.owner, is_later=percent < 100))
        return info

    async def set_rule(self, model: str, rule: CanaryRule | str | None, *, yes: bool = False) -> None:
        """Let the cluster promote or roll back a model's canary or shadow; None removes the rule.

        A string such as "errors=1%,latency=50%,accuracy=2%,time=10m" says how much worse than the
        stable version it may be, and the least time before a promotion. Raises NotFound (there is
        no rollout), InvalidArgument (also for `accuracy` if the model keeps no predictions).
        `yes` is as in `promote`.

        >>> await cluster.deploy("digits", "digits.onnx", canary=10)
        >>> await cluster.set_rule("digits", idunno.CanaryRule(errors=0.01, latency=0.5))
        """
        from idunno.client.deploy.checking import checked_rule, confirm_promotion

        await confirm_promotion(self, model, yes=yes or rule is None)
        request = SetCanaryRule(model, await checked_rule(self, model, rule), new_request())
        await self._change_routes(SET_RULE, request)

    async def canary(self, model: str) -> CanaryReport | None:
        """Return how a model's canary stands against its rule, or else the last decision of a rule.

        None: there is neither. Raises NotFound.

        >>> await cluster.canary("digits")
        """
        return (await self._call(CANARY, GetCanary(model))).report

    async def undeploy(
        self,
        model: str,
        *,
        if_unused: bool = False,
        delete_volume: bool = False,
        dry_run: bool = False,
        told: Callable[[str], None] | None = None,
    ) -> Removal:
        """Delete a model with its versions and settings, and return what goes and what breaks.

        Nothing goes to the trash. With `if_unused`, raises Conflict if an application, a stream, a
        link or a schedule that you can see calls the model. With `dry_run`, nothing changes. `told`
        is called with a summary, which by default is logged if something breaks, or files
        outside a volume go. A model with a volume is refused without `delete_volume`. Raises
        NotFound, PermissionDenied, Conflict.

        >>> (await cluster.undeploy("digits")).applications
        """
        removal = await self._removal(model)
        users = removals.users_in_words(removal)
        if if_unused:
            removals.check_unused(removal)
        if not dry_run:
            delete_volume = delete_volume and removals.VOLUME in removal.also_deleted
            await self._change_routes(UNDEPLOY, UndeployModel(model, new_request(), delete_volume))
            (told or (log.warning if users or removal.files else log.info))(removals.in_words(removal))
        return removal

    async def _removal(self, model: str) -> Removal:
        """Raises what an undeploy would raise."""
        from idunno.features.discarded.client.settling import settle_files

        await self._call(CHECK_UNDEPLOY, ByModel(model))
        name = await stored_config(self, model)
        try:
            stored = await self._call(STORED_MODEL, ByVersion(model))
        except NotFound:
            if not name.owner:
                raise
            return removals.of_settings(model)
        applications = [one.name for one in await applications_calling(self, model)]
        streams = (await self._call(STREAMS, Empty())).streams
        schedules = (await self._call(SCHEDULES, Empty())).schedules
        models = {one.model: one for one in await self.models()}
        settled = await settle_files(self, model)
        has_volume = bool(await volumes_of(self, model))
        removal = removals.removal_of(
            stored,
            name.config,
            applications,
            streams,
            schedules,
            models,
            has_volume=has_volume,
            links=stored.linked_from,
        )
        return removals.with_files(removal, settled)

    async def models(self, *, own: bool = False) -> list[ModelInfo]:
        """List the models, sorted by name.

        With `own`, return the connected node's view, which needs no quorum but may be stale.

        >>> [row.model for row in await cluster.models() if row.state == "deployed"]
        """
        found: list[ModelInfo] = []
        while True:
            response = await self._call(MODELS, ListModels(found[-1].model if found else "", own))
            found += response.models
            if not response.more or not response.models:
                return found

    async def model(self, model: str) -> ModelInfo:
        """Return the version, state and workers of a model. Raises NotFound.

        >>> (await cluster.model("digits")).state
        """
        return await self._call(GET_MODEL, GetModel(model))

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

    async def batch_size(self, model: str, batch_size: int) -> ModelInfo:
        """Set the rows per task for a model's new tasks; with 0 the scheduler chooses.

        >>> await cluster.batch_size("digits", 64)
        """
        return await self._call(BATCH_SIZE, BatchSize(model, batch_size, new_request()))
