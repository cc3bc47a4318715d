# Client methods that deploy models, roll them out, and report on them.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    IdunnoError,
    Incompatible,
    InvalidArgument,
    ModelFailed,
    from_code,
)
from idunno.base.ids import check_label
from idunno.base.text import some_of
from idunno.client import compat
from idunno.client.connection.base import DEPLOY_S, POLL_PAUSE_S, Base, Deadline, new_request
from idunno.client.serving import plans, removals
from idunno.client.serving.applications import applications_calling
from idunno.client.serving.conversions import convert
from idunno.client.serving.failures import shortened
from idunno.client.serving.model_files import discard_model, find_model, new_owner_in_words, owner_of, put_model
from idunno.client.serving.predictions import encoded
from idunno.client.serving.setup_progress import reporting_setup
from idunno.client.serving.signatures import (
    check_reference,
    deploy_notices,
    store_reference,
    stored_signature,
    vectors_notice,
)
from idunno.client.sources import models as sources
from idunno.client.sources.provenance import Resolved, fingerprint_with
from idunno.features.accuracy.api import ACCURACY, GetAccuracy
from idunno.features.canary.core import rules
from idunno.features.expect.client import read_expectation
from idunno.features.machines import client as needs
from idunno.features.model_logs.client import last_output
from idunno.features.notebook.client import save_object
from idunno.features.notebook.client.gate import Check, Gate
from idunno.features.refusals.client import warn_of_changed_files, warn_of_refusals
from idunno.features.replay.core import fails_all, in_words
from idunno.features.replicas import client as replicas
from idunno.features.secrets.client.deploying import provisions_of
from idunno.features.streams.api import STREAMS
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.web import WEB
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.repositories import Choices
from idunno.models.projects.options import ProjectOptions, as_names
from idunno.scheduler.api.applications import (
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
    DEPLOY,
    DEPLOY_GUARDED,
    GET_MODEL,
    MODELS,
    ROLLBACK,
    UNDEPLOY,
    VERSIONS,
    BatchSize,
    ByModel,
    DeployModel,
    GetModel,
    ListModels,
    ModelInfo,
    RollbackModel,
    UndeployModel,
)
from idunno.scheduler.api.canary import CANARY, SET_RULE, CanaryReport, CanaryRule, GetCanary, SetCanaryRule
from idunno.scheduler.api.setup import RESTART, RESTART_S
from idunno.wire.calls import Empty

FAILURE_CHARS: Final = 900
"""The most of a failed deploy's reason, which ends with the last lines of a process."""


log = logging.getLogger("idunno.client")


class Models(Base):
    async def deploy(
        self,
        model: str,
        path: str | os.PathLike[str] | object,
        *,
        example: Any = None,
        expect: Any = None,
        workers: int = 0,
        batch_size: int = 0,
        weight: float = 1.0,
        workers_min: int = 0,
        workers_max: int = 0,
        api: str = "",
        task: str = "",
        quantize: str = "",
        options: Mapping[str, object] | None = None,
        canary: int = 0,
        shadow: bool = False,
        strict: bool = False,
        must_answer: bool = False,
        rule: CanaryRule | str | None = None,
        reference: Any = None,
        reference_exclude: Sequence[str] = (),
        keep_owner: bool = False,
        require: Sequence[str] | None = None,
        device: str = "",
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
        which every user can read, and as secrets those in `env_file` and those that `secrets`
        names. It may connect to the TCP ports in `network`: see `idunno docs your-project`.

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
        `idunno docs openai-api`.

        `workers`, `workers_min` and `workers_max` set how many workers serve it, and `batch_size`
        the rows per task; with zero the scheduler chooses. `weight` is its relative share of the
        throughput. With `canary`, the new version gets that percentage of the requests; as a
        `shadow`, its outputs are only compared. `promote` or `rollback` ends the rollout, or the
        cluster does by a `rule` (see `set_rule`). Drift is measured against the table `reference`,
        without the columns in `reference_exclude` (see `set_reference`).

        A web app has one process, unless `route`, several workers or its own files promise that it
        works with replicas: see `idunno docs web-apps`.

        It runs only on nodes that have all labels in `require`, and with `device="gpu"` on a GPU
        (experimental, and only for admins). Both default to the model.toml, and then to the serving
        version; `[]` and "cpu" lift them. Raises Conflict if no node fits.

        A new version first answers recent rows of the serving one; `replay` of the response has the
        result. With `strict`, it is refused if it fails any, if its inputs differ, or if the rows
        cannot be tried. With `must_answer`, it is refused if it fails all of them; that needs state
        machine version 8.

        An admin who deploys a version of another user's model becomes its owner, unless
        `keep_owner` is set.

        `downloaded(done, total)` and `sent(done, total)` are called with bytes, `progress` on every
        state change, and `told` with notices about the model, which are logged by default. Raises
        InvalidArgument, OSError, ModelFailed (with each worker's reason), DeadlineExceeded (it may
        still succeed); for a download also NotFound, PermissionDenied, Unavailable and Exhausted.

        >>> await cluster.deploy("digits", "digits.onnx")
        """
        from idunno.models.projects.sending import summary

        check_label("model", model)
        if canary and shadow:
            raise InvalidArgument("a version is either a canary or a shadow: choose one")
        if rule is not None and not (canary or shadow):
            raise InvalidArgument("a rule judges a canary or a shadow: deploy the version as one")
        if reference_exclude and reference is None:
            raise InvalidArgument("there is no reference table to exclude columns from: give one")
        check_reference(reference)
        rule = await self._checked_rule(model, rule)
        choices = Choices.of(task, quantize, options or {})
        project = ProjectOptions(
            web,
            route,
            Path(requirements) if requirements else None,
            relax,
            env or {},
            Path(env_file) if env_file else None,
            as_names(groups),
            as_names(extras),
        )
        if network and shadow and not route:
            raise InvalidArgument(
                "a shadow would repeat the effects of a version with a network: deploy a canary, or declare a web "
                "app's route free of effects"
            )
        provisions = await provisions_of(self, model, project, secrets, network)
        access = provisions.access
        if keep_owner:
            await self._check_upgraded(7, "keeping a model's owner")
        given = StatedNeeds.of(require, device)
        await needs.check(self, model, given)
        report = told or log.warning
        checks: list[Check] = []
        expectation = None if expect is None else await read_expectation(self, expect, encoded, report)
        resolved, source, fingerprint = Resolved(""), "", ""
        async with AsyncExitStack() as copies:
            if not isinstance(path, str | os.PathLike | Resolved):
                project.refuse_for("a fitted object")
                found, check = await save_object(self, path, example, api, choices, copies, encoded, told or log.info)
                checks.append(check)
            elif example is not None:
                raise InvalidArgument(
                    "`example` is for a fitted object: a saved model names one in its model.toml, or takes `expect`"
                )
            else:
                resolved = sources.with_options(await sources.resolve(self, path), project)
                project = replace(project, model=model, path=resolved.source or str(resolved.path), access=access)
                provisions.check_source(resolved.source)
                if sources.is_remote(resolved.path):
                    found = await copies.enter_async_context(
                        sources.fetched(self, resolved, api, choices, downloaded, project)
                    )
                else:
                    found = await find_model(self, resolved.path, api, choices, project, report, downloaded)
                if expectation is not None:
                    found = await asyncio.to_thread(expectation.table.withheld_from, found)
                source, fingerprint = await sources.provenance(resolved, found, api, choices)
            if expectation is not None:
                checks.append(expectation.check)
            await plans.check_keeps_app(self, model, found)
            found = await asyncio.to_thread(provisions.checked, found)
            if needed := max(found.machine_version, (await asyncio.to_thread(found.settings)).machine_version):
                await self._check_upgraded(needed, "a web app" if found.runtime == WEB else "this model")
            found = await compat.with_installable_lock(self, found)
            stated = await needs.of_model(
                self, model, given, found, inherit=resolved.inherits_needs, is_remote=sources.is_remote(resolved.path)
            )
            deadline = self._deadline(DEPLOY_S)
            if dropped := await plans.dropped_options(self, model, found, access):
                report(
                    f"warning: the serving version has {some_of(dropped)}; a new one inherits no options, so repeat them"
                )
            if shadow and found.runtime == WEB and not route:
                report("warning: a web app's shadow gets no requests unless it has a `--route`: else deploy a canary")
            counts = WorkerCounts(workers, workers_min, workers_max)
            choice = await replicas.choice_in_cluster(
                self, model, found, counts, is_declared=not resolved.inherits_needs
            )
            for text in found.notes:
                report(text)
            if choice.note:
                report(choice.note)
            if choice.warning:
                report(f"warning: {choice.warning}")
            if len(found.local) > 1 and example is None:
                (told or log.info)(f"{resolved.source or resolved.path} is sent as {found.listed()}")
            if left_out := "; ".join(summary(found.left_out, [file.name for file in found.files])):
                (told or log.info)(f"left out: {left_out}; {IGNORE} changes that")
            request = new_request()
            files = await put_model(self, model, request, found, deadline, sent)
        if found.conversion is not None:
            files = await convert(self, model, found.conversion, files, told or log.info)
            deadline.renew_default()
        try:
            owner = await owner_of(self, model)
            if owner:
                await warn_of_changed_files(self, model, report)
            info = await self._call(
                DEPLOY_GUARDED if strict or rule else DEPLOY,
                DeployModel(
                    model=model,
                    runtime=found.runtime,
                    files=files,
                    request=request,
                    workers=choice.counts.wanted,
                    replication=choice.replication,
                    batch_size=batch_size,
                    weight=weight,
                    workers_min=workers_min,
                    workers_max=workers_max,
                    trial=canary if canary or shadow else None,
                    strict=strict,
                    rule=rule,
                    keep_owner=keep_owner,
                    source=source,
                    fingerprint=fingerprint_with(provisions.fingerprint(fingerprint), given, access),
                    followed=resolved.followed,
                    has_example=bool(checks),
                    must_answer=must_answer,
                    access=access,
                    sealed_env=provisions.env_file.sealed,
                    needs=stated,
                    is_unattended=resolved.is_unattended,
                ),
                deadline,
            )
        except IdunnoError as error:
            await discard_model(self, files, error)
            if why := compat.lacks_kind(str(error), found.runtime):
                raise Incompatible(f"{model} is not deployed, because the scheduler {why}") from None
            raise
        if text := needs.notice(info, given, stated):
            (told or log.info)(text)
        async with reporting_setup(self.session, model, info.version, deadline, told or log.info, report, found.notes):
            deployed = self._deployed(info, deadline, progress)
            gate = Gate(self, model, info.version, deadline)
            try:
                info = await (gate.during(deployed, checks) if checks else deployed)
            except IdunnoError as error:
                if isinstance(error, ModelFailed):
                    await warn_of_refusals(self, model, info.version, report, error)
                    plans.explain_failure(error, found, project)
                # A refused version stores no signature, but its warnings may name the cause.
                for text in deploy_notices(model, gate.signature) if gate.signature is not None else ():
                    report(text)
                raise
        for text in gate.results:
            (told or log.info)(f"version {info.version} {text}")
        if owner and info.owner != owner:
            back = f"`idunno rollback {model}` returns it, and `idunno deploy --keep-owner` leaves it to {owner}"
            report(f"{new_owner_in_words(model, owner, info.owner, is_later=bool(canary or shadow))}; {back}")
        if not owner:
            await self._report_awaiting(model, report)
        signature = await stored_signature(self, info.model, info.version, deadline)
        for text in deploy_notices(model, signature) if signature is not None else ():
            report(text)
        await warn_of_refusals(self, model, info.version, report)
        if text := await needs.gpu_warning(self, info, deadline):
            report(text)
        before = info.replay.against if info.replay is not None else await self._predecessor(info, deadline)
        if before and signature is not None and (signature.endpoints or signature.task):
            old = await stored_signature(self, model, before, deadline)
            if old is not None and (text := vectors_notice(model, before, old, info.version, signature)):
                report(text)
        if info.replay is not None and info.replay.passed:
            (told or log.info)(f"version {info.version} {in_words(info.replay)}")
        elif info.replay is not None:
            back = f"`idunno rollback {model}` goes back to version {info.replay.against}"
            report(f"warning: version {info.version} {in_words(info.replay)}; {back}")
            if must_answer and fails_all(info.replay):
                report(
                    "it was not held back, because that begins with `idunno upgrade`: until then, use a strict deploy"
                )
        elif before:
            report(f"version {info.version} was not tried on real rows: that begins with `idunno upgrade`")
        if not checks and (text := plans.untried_notice(info, signature, access)):
            (told or log.info)(text)
        for text in await plans.last_warnings(self, found, signature):
            report(f"warning: {text}" + "\n" * ("\n" in text))
        if reference is not None:
            try:
                await store_reference(self, model, reference, info.version, reference_exclude, report)
            except IdunnoError as error:
                retry = f"`idunno drift {model} --version {info.version} --reference FILE` tries again"
                raise from_code(
                    error.code, f"{model} version {info.version} is deployed, but {error}; {retry}"
                ) from None
        return info

    async def _report_awaiting(self, model: str, report: Callable[[str], None]) -> None:
        with suppress(IdunnoError):  # the model is deployed all the same
            if names := [one.name for one in await applications_calling(self, model) if model in one.awaited]:
                report(
                    f"another user's {model} was part of {some_of(names)}; an application calls this one only after "
                    "its owner runs `idunno app set` again"
                )

    async def _checked_rule(self, model: str, rule: CanaryRule | str | None) -> CanaryRule | None:
        """Raises InvalidArgument for a rule that could never decide."""
        found = rules.parse(rule) if isinstance(rule, str) else rule
        if found is None or found.accuracy is None:
            return found
        if not (await self._call(ACCURACY, GetAccuracy(model))).task:
            raise InvalidArgument(
                f"a rule on accuracy needs labels, but {model} keeps no predictions: see `idunno track --help`"
            )
        return found

    async def _predecessor(self, info: ModelInfo, deadline: Deadline) -> int:
        """The newest earlier version that is kept; 0: there is none."""
        with suppress(IdunnoError):  # the model is deployed all the same
            if info.version > 1:
                versions = (await self._call(VERSIONS, ByModel(info.model), deadline)).versions
                return max((version for version in versions if version < info.version), default=0)
        return 0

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
                error = ModelFailed(f"{info.model} version {version} failed: {why}; correct that and deploy it again")
                if printed := await last_output(self, info.model, version):
                    error.add_note(printed)
                raise error
            new = await self._poll(GET_MODEL, partial(GetModel, info.model, seen=info), deadline)
            if new is None:
                raise DeadlineExceeded(
                    f"{info.model} is not deployed after {deadline.total_s:g} s ({_waits(info)}); "
                    f"the deploy continues: see `idunno explain {info.model}`"
                )
            if new == info:
                await asyncio.sleep(POLL_PAUSE_S)
            info = new

    async def restart(self, model: str) -> list[str]:
        """Replace a model's processes one by one, retry its failed workers, and return the nodes.

        Raises ModelFailed if a new process does not load. The remaining ones then keep serving.

        >>> await cluster.restart("churn")
        """
        await warn_of_changed_files(self, model, log.warning)
        return (await self._call(RESTART, ByModel(model), self._deadline(RESTART_S))).nodes

    async def rollback(self, model: str, to: int | None = None) -> ModelInfo:
        """Roll back to the previous version, or to version `to`, and wait until it serves.

        The current version serves until then. If a new version is loading or in a rollout, it is
        aborted instead. Raises NotFound (no such version is kept), ModelFailed (with each worker's
        reason), DeadlineExceeded (it may still succeed).

        >>> (await cluster.rollback("digits")).version
        """
        deadline = self._deadline(DEPLOY_S)
        if to is not None and to < 1:
            raise InvalidArgument(f"there is no version {to}: versions start at 1")
        owner = await owner_of(self, model)
        await warn_of_changed_files(self, model, log.warning)
        info = await self._call(ROLLBACK, RollbackModel(model, new_request(), to or 0), deadline)
        async with reporting_setup(self.session, model, info.version, deadline, log.info, log.warning, ()):
            info = await self._deployed(info, deadline, None)
        if owner not in ("", info.owner):
            log.warning("%s", new_owner_in_words(model, owner, info.owner))
        return info

    async def promote(self, model: str, percent: int = 100) -> ModelInfo:
        """Promote a model's canary or shadow version, or give it `percent` of the requests.

        With 0 it becomes a shadow. `rollback` aborts the rollout. Raises NotFound (there is no
        rollout), Conflict (the version has failed).

        >>> await cluster.deploy("digits", "digits.onnx", canary=10)
        >>> await cluster.promote("digits")
        """
        deadline = self._deadline(DEPLOY_S)
        owner = await owner_of(self, model)
        if percent == 100:
            await warn_of_changed_files(self, model, log.warning)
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
        await self._change_routes(SET_RULE, request)

    async def canary(self, model: str) -> CanaryReport | None:
        """Return how a model's canary stands against its rule, or else the last decision of a rule.

        None: there is neither. Raises NotFound.

        >>> await cluster.canary("digits")
        """
        return (await self._call(CANARY, GetCanary(model))).report

    async def undeploy(
        self, model: str, *, if_unused: bool = False, dry_run: bool = False, told: Callable[[str], None] | None = None
    ) -> Removal:
        """Delete a model with all its versions, and return what is deleted and what breaks.

        Nothing goes to the trash. With `if_unused`, raises Conflict if an application, a stream or
        a schedule that you can see calls the model. With `dry_run`, nothing changes. `told` is
        called with a summary, which by default is logged if something breaks. Raises NotFound,
        PermissionDenied, Conflict.

        >>> (await cluster.undeploy("digits")).applications
        """
        removal = await self._removal(model)
        users = removals.users_in_words(removal)
        if if_unused and users:
            raise Conflict(
                f"{model} is used by {users}, so it stays: see `idunno app ls`, `stream ls` and `schedule ls`"
            )
        if not dry_run:
            await self._change_routes(UNDEPLOY, UndeployModel(model, new_request()))
            (told or (log.warning if users else log.info))(removals.in_words(removal))
        return removal

    async def _removal(self, model: str) -> Removal:
        """Raises what an undeploy would raise, as far as the node can tell."""
        await compat.check_undeploy(self, model)
        stored = await self._call(STORED_MODEL, ByVersion(model))
        applications = [one.name for one in await applications_calling(self, model)]
        streams = (await self._call(STREAMS, Empty())).streams
        schedules, models = (await compat.schedules(self)).schedules, {info.model for info in await self.models()}
        return removals.removal_of(stored, applications, streams, schedules, models)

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


def _why(info: ModelInfo) -> str:
    reasons = [f"{worker.node}: {worker.error}" for worker in info.workers if worker.error] or info.failures
    return info.reason or "; ".join(reasons[:3]) or "no reason was given"


def _waits(info: ModelInfo) -> str:
    if not info.workers and info.reason:
        return info.reason
    ready = sum(worker.state == "ready" for worker in info.workers)
    missing = [worker.node for worker in info.workers if worker.state != "ready"]
    return f"{ready} of {len(info.workers)} workers ready" + (f", not {', '.join(missing[:5])}" if missing else "")
