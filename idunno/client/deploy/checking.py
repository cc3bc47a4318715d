"""The checks that refuse a deploy before anything is uploaded; most also before any download."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.ids import check_label
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container, path_of
from idunno.client.deploy.hint import Hint
from idunno.client.deploy.request import DeployRequest
from idunno.client.fetching.planning import Earlier, check_can_fetch, earlier_files, export_at
from idunno.client.serving.signatures import check_reference
from idunno.client.serving.stored import serving_version
from idunno.client.sources.provenance import Resolved
from idunno.features.accuracy.api import ACCURACY, GetAccuracy
from idunno.features.canary.core import rules
from idunno.features.config.client import config_for_deploy
from idunno.features.config.client.lasting import check_inherited
from idunno.features.machines import client as machines
from idunno.features.network.api import CHECK_PORTS, CheckPorts, PortRefusals
from idunno.features.replay.core import breaks_callers, in_words
from idunno.features.secrets.client.deploying import Provisions, provisions_of
from idunno.models.fetched.fitting import Misfit
from idunno.models.findings import Gain, Refusal
from idunno.models.hosted.config import ModelConfig, joined
from idunno.models.hosted.network import remedy
from idunno.models.hosted.replication import check_may_sleep
from idunno.models.hosted.volumes import check_one_process
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel, kind
from idunno.scheduler.api.calls import GET_MODEL, GetModel
from idunno.scheduler.api.canary import CanaryRule


class Checked(NamedTuple):
    """What the checks of a request have parsed and looked up."""

    rule: CanaryRule | None
    provisions: Provisions
    earlier: Earlier | None = None
    has_only_kept_files: bool = False  # as in StoredConfig


async def check_request(client: Base, request: DeployRequest) -> Checked:
    """Raises InvalidArgument, NotFound, Conflict, PermissionDenied, OSError."""
    rule = await checked_rule(client, request.model, request.rollout.rule)
    name = await config_for_deploy(client, request.model)
    config, is_kept = joined(name.config, request.inherited), name.has_only_kept_files
    if config.sleep_after:
        check_may_sleep(request.model, "the new version", request.needs.gpus, request.counts.minimum)
    if name.has_volume:
        is_trial, is_strict = request.rollout.is_trial, request.rollout.strict
        check_one_process(request.model, request.counts, is_kept=is_kept, is_trial=is_trial, is_strict=is_strict)
    may_repeat = request.project.route or (request.choices.task and await choose_container(client, request))
    if (request.ports or config.network or config.links) and request.rollout.shadow and not may_repeat:
        raise InvalidArgument(
            "a shadow would repeat the effects of a version with a network: deploy a canary, or declare a web "
            "app's route free of effects"
        )
    provisions = await provisions_of(client, request.model, request.project, request.secrets, request.ports, config)
    await check_inherited(client, request.project, provisions, request.inherited)
    if (request.needs.gpus or request.needs.gpu_memory) and not await choose_container(client, request):
        try:
            request.needs.check_reservable()
        except InvalidArgument as error:
            raise Refusal.outside_container(Gain.GPU, str(error)) from None
    await machines.check(client, request.model, request.needs)
    return Checked(rule, provisions, await _check_fetch(client, request), is_kept)


async def _check_fetch(client: Base, request: DeployRequest) -> Earlier | None:
    """The fetched files that the version may keep. A container is refused before its build."""
    options = request.project
    resolved = request.path if isinstance(request.path, Resolved) else Resolved("")
    if options.fetches:
        await check_can_fetch(client, options, is_unattended=resolved.is_unattended)
    if export_at(path_of(request)):
        return None
    earlier = await earlier_files(client, request.model, options, is_declared=not resolved.inherits_needs)
    if earlier is not None and not options.fetches and await choose_container(client, request):
        try:
            earlier.check(is_container=True)
        except Misfit as misfit:
            raise misfit.refusal() from None
    return earlier


async def port_refusals(client: Base, request: DeployRequest) -> PortRefusals:
    return await client._call(CHECK_PORTS, CheckPorts(request.model, request.needs))


async def check_ports(client: Base, request: DeployRequest, config: ModelConfig, found: FoundModel, hint: Hint) -> None:
    """Refuse ports that no worker's sandbox can give, once the kind is known. It also asks for an
    app without ports, since its hint may add some. Raises ModelFailed."""
    has_ports, is_app = bool(request.ports or config.network), found.runtime == WEB
    if found.image is not None or not (has_ports or is_app) or not kind(found.runtime).runs_code:
        return
    refusals = await port_refusals(client, request)
    if refusals.has_relay and is_app:
        hint.set_ports_need_container()
    if has_ports and refusals.reasons:
        node, reason = min(refusals.reasons.items())
        raise ModelFailed(
            f"{request.model} would get no network on {some_of(sorted(refusals.reasons))}. On {node}, {reason}: "
            f"{remedy(has_relay=refusals.has_relay, is_app=is_app)}"
        )


async def confirm_promotion(client: Base, model: str, *, yes: bool) -> None:
    """Before a version in a rollout may get more requests, since a shadow is not held back. Raises
    Conflict."""
    if yes or (serving := await serving_version(client, model)) is None or not serving.history.coming:
        return
    seen = msgspec.structs.replace(await client._call(GET_MODEL, GetModel(model)), version=serving.history.coming)
    coming = await client._call(GET_MODEL, GetModel(model, seen=seen))
    if coming.replay is not None and breaks_callers(coming.replay):
        client._confirm(f"let version {coming.version} of {model} serve, which {in_words(coming.replay)}", yes=False)


async def confirm_ending_app(client: Base, model: str, found: FoundModel, *, yes: bool) -> None:
    """Raises Conflict if a model would replace a web app."""
    serving = None if yes or found.runtime == WEB else await serving_version(client, model)
    if serving is not None and serving.runtime == WEB and not serving.has_failed_to_start:
        client._confirm(f"replace the web app {model} with a model, so that its pages stop answering", yes=False)


def check_arguments(request: DeployRequest) -> None:
    check_label("model", request.model)
    rollout = request.rollout
    if rollout.canary and rollout.shadow:
        raise InvalidArgument("a version is either a canary or a shadow: choose one")
    if rollout.rule is not None and not rollout.is_trial:
        raise InvalidArgument("a rule judges a canary or a shadow: deploy the version as one")
    if request.reference_exclude and request.reference is None:
        raise InvalidArgument("there is no reference table to exclude columns from: give one")
    check_reference(request.reference)


async def checked_rule(client: Base, model: str, rule: CanaryRule | str | None) -> CanaryRule | None:
    """Raises InvalidArgument for a rule that could never decide."""
    found = rules.parse(rule) if isinstance(rule, str) else rule
    if found is None or found.accuracy is None:
        return found
    if not (await client._call(ACCURACY, GetAccuracy(model))).task:
        raise InvalidArgument(
            f"a rule on accuracy needs labels, but {model} keeps no predictions: see `idunno track --help`"
        )
    return found
