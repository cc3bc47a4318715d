"""The rule for each remote call that a user or a reader may make. One without a rule is denied.

Rules look at the state after the handler has run, which has brought this node up to date."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import NotReady, PermissionDenied
from idunno.coordinator.state_machine import reading
from idunno.coordinator.state_machine.machine_state import MachineState, model_of_signature
from idunno.features.execution.api import ModelParts
from idunno.models import signature as signatures
from idunno.models.signature import SIGNATURES
from idunno.node.privacy import views
from idunno.node.privacy.views import Viewer
from idunno.node.services.attention import shortened
from idunno.scheduler.api.applications import APPLICATION_STATS
from idunno.scheduler.api.processes import ProcessEnds
from idunno.sdfs.client.file_calls import REQUEST_S
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.sdfs.core.api import BlockCopies, StatResponse
from idunno.sdfs.core.block_id import block_id
from idunno.wire.calls import HEADER_BYTES_MAX, Call, Handler, Method, Role

SIGNATURE_BYTES_MAX: Final = HEADER_BYTES_MAX - 4096


class Asked(NamedTuple):
    viewer: Viewer
    request: Any
    answer: Callable[[], Awaitable[Any]]  # runs the handler
    files: FileClient  # with the node's own rights


type Rule = Callable[[Asked], Awaitable[Any]]

NAMES_AND_STATES: Final = frozenset(
    """
    cluster.clock cluster.member-events cluster.members cluster.upgrade-check coordinator.read-index
    node.http node.metrics node.stop-state sdfs.repair workers.deal routes.spread owner.ls network.check
    file.store file.trash stats.assignments stats.rates stats.times domain.hosts
    model.check-image-room model.check-needs model.container-workers model.devices model.footprints
    dashboard.link dashboard.sign-in dashboard.who
    """.split()  # noqa: SIM905
) | {APPLICATION_STATS.name}
"""Their responses are the same for everybody."""

CHECKED_BY_HANDLER: Final = frozenset(
    """
    coordinator.propose audit.ls trace.get trace.join location.ls network.ls
    accuracy.metrics accuracy.score accuracy.segment accuracy.segments accuracy.track
    application.rm application.set config.restarts config.set dataset.report discarded.list discarded.read
    discarded.settle
    batch.add-file batch.cancel batch.delete-file batch.get batch.get-file batch.ls batch.ls-files
    block.read block.write dashboard.model dashboard.requests dashboard.watch
    file.abort file.begin file.commit file.delete file.empty-trash file.ls file.put-small file.restore
    file.retain file.reuse file.versions file.where job.forget job.ls-old job.retain job.retention
    model.accuracy model.batch-size model.canary model.check-example model.check-undeploy model.configure
    model.deploy model.deploy-guarded model.exec model.load model.logs model.own-exec model.predict
    model.predict-with-options model.promote model.quality model.restart model.rollback model.sandbox-report
    model.set-reference model.set-rule model.set-stopped model.setup model.stops model.try-load model.undeploy
    owner.share owner.transfer owner.unshare
    schedule.accept schedule.add schedule.ls schedule.pause schedule.remove schedule.resume schedule.run
    secret.ls secret.restarts secret.rm secret.seal secret.set stats.explain
    token.ls token.new-http token.new-limited token.revoke
    training.cancel training.convert training.submit
    volume.conflicts volume.copy volume.delete volume.delete-copy volume.get volume.list volume.move
    volume.path-change volume.plan-put volume.put volume.reset volume.restore
    """.split()  # noqa: SIM905
)
"""They give or change only what the caller owns, by a command's rule or a check of their own."""


def _shown[A](view: Callable[[Viewer, A], A]) -> Rule:
    async def rule(asked: Asked) -> A:
        return view(asked.viewer, await asked.answer())

    return rule


def _for_owners[A](of_others: Callable[[A], A] | None = None) -> Rule:
    """For a request about one model. Others get what `of_others` leaves, or are refused."""

    async def rule(asked: Asked) -> A:
        response: A = await asked.answer()
        viewer, model = asked.viewer, asked.request.model
        if viewer.sees(model):
            return response
        if of_others is None:
            raise reading.private_model(model, viewer.actor, viewer.machine)
        return of_others(response)

    return rule


def _calling[A](target_of: Callable[[Any], str], view: Callable[[Viewer, A], A] = lambda _, whole: whole) -> Rule:
    """For work for a model, which is refused with the model's error if that does not serve."""

    async def rule(asked: Asked) -> A:
        try:
            return view(asked.viewer, await asked.answer())
        except NotReady as error:
            raise type(error)(asked.viewer.reason(target_of(asked.request), str(error))) from None

    return rule


async def _status(asked: Asked) -> Any:
    """One entry for many quotes the first of them, so the list is shortened last."""
    shown = views.status(asked.viewer, await asked.answer())
    return shown if asked.request.every_problem else replace(shown, attention=shortened(shown.attention))


async def _stat(asked: Asked) -> Any:
    """Whoever calls a model needs its signature, and gets a copy without its private parts."""
    name, viewer = asked.request.name, asked.viewer
    if not name.startswith(SIGNATURES) or viewer.sees(model_of_signature(name)):
        return await asked.answer()
    whole = bytearray()
    info = await asked.files.get(name, appending_to(whole), version=asked.request.version, timeout_s=REQUEST_S)
    content = signatures.encode(views.signature(signatures.decode(bytes(whole))))
    if len(content) > SIGNATURE_BYTES_MAX:
        raise reading.private_model(model_of_signature(name), viewer.actor, viewer.machine)
    blocks = [BlockCopies(block_id(content), len(content), [])]
    return StatResponse([replace(info, size=len(content), blocks=blocks, content=content)])


async def _node_logs(asked: Asked) -> Any:
    raise PermissionDenied(
        "only admins may read the logs of nodes, which quote all users' errors: for your own, see "
        "`idunno logs --model NAME` and `idunno explain`"
    )


async def _without_rule(asked: Asked) -> Any:
    raise PermissionDenied("only admins may make this call, because it has no rule for other roles")


RULES: Final[dict[str, Rule]] = {
    "application.ls": _shown(views.applications),
    "batch.create": _calling(lambda request: request.model),
    "cluster.status": _status,
    "config.get": _for_owners(views.config),
    "dataset.start": _calling(lambda request: request.spec.model),
    "file.stat": _stat,
    "grep.query": _node_logs,
    "job.cancel": _shown(views.job),
    "job.get": _shown(views.job),
    "job.ls": _shown(views.jobs),
    "job.outputs": _shown(views.outputs),
    "job.pipeline": _calling(lambda request: request.name),
    "job.submit": _calling(lambda request: request.model, views.job),
    "job.submit-request": _calling(lambda request: request.name, views.job),
    "job.submit-request-with-options": _calling(lambda request: request.name, views.job),
    "job.submit-with-options": _calling(lambda request: request.model, views.job),
    "model.get": _shown(views.model),
    "model.ls": _shown(views.models),
    "model.parts": _for_owners(lambda _: ModelParts()),
    "model.process-ends": _for_owners(lambda _: ProcessEnds([])),
    "model.stored": _for_owners(),
    "model.versions": _for_owners(views.versions),
    "stream.ls": _shown(views.streams),
    "training.get": _shown(views.training),
    "training.ls": _shown(views.trainings),
}


def guarded(
    machine: MachineState, files: FileClient, method: Method[Any, Any], handler: Handler[Any, Any]
) -> Handler[Any, Any]:
    """The handler, behind the rule of its method."""
    if method.access not in (Role.READER, Role.USER) or method.name in NAMES_AND_STATES | CHECKED_BY_HANDLER:
        return handler
    rule = RULES.get(method.name, _without_rule)

    async def handle(call: Call[Any]) -> Any:
        if reading.sees_all(call.actor, machine):
            return await handler(call)
        return await rule(Asked(Viewer(call.actor, machine), call.request, partial(handler, call), files))

    return handle
