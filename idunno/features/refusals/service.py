"""Gathers what the sandboxes of a model have refused, from all nodes.

Their text may have any caller's data. So reports stay in memory, and go only to owners and admins.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from idunno.coordinator.links import why_closed
from idunno.coordinator.state_machine.reading import owns
from idunno.features.refusals.api import SANDBOX_REPORT, AskReport, SandboxReport, VersionReport
from idunno.features.refusals.core import History, merged, with_connections
from idunno.models.findings import Finding, Kind
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role, left_s
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.own_folder import Findings, OwnFolder

OWN_REPORT: Final = Method("model.own-sandbox-report", AskReport, SandboxReport, Role.NODE)
ASK_S: Final = 3.0


class RefusalService:
    def __init__(self, node: NodeContext, loader: ModelLoader) -> None:
        self._node, self._history = node, History()
        node.channels.folders.on_discard = self._on_discard
        loader.on_causes = self._on_causes
        node.server.register(OWN_REPORT, self._own_report)
        node.server.register(SANDBOX_REPORT, self._gather)

    def _on_discard(self, folder: OwnFolder, found: Findings) -> None:
        # The next process asks the app again, whose settings may have changed.
        lasting = found._replace(refusals=[one for one in found.refusals if one.kind != Kind.REJECTED_HOSTS])
        self._history.add(folder.model, _report_of(folder, lasting))

    def _on_causes(self, key: tuple[str, int], causes: Sequence[Finding]) -> None:
        model, version = key
        if causes:
            self._history.add(model, VersionReport(version, causes=list(causes)))

    async def _own_report(self, call: Call[AskReport]) -> SandboxReport:
        folders = self._node.channels.folders.of(call.request.model)
        running = [_report_of(folder, await folder.inspect()) for folder in folders]
        return SandboxReport(merged(running + self._history.of(call.request.model)), has_causes=True)

    async def _gather(self, call: Call[AskReport]) -> SandboxReport:
        model = call.request.model
        machine = await self._node.cluster.read(left_s(call))
        if (serving := machine.registry.find(model)) is None or not owns(machine, call.actor, model):
            return SandboxReport()
        kept = {one.version for one in machine.registry.versions(model)}  # others may be a former owner's
        # Not only its workers: a process may have failed or ended on a node that no longer is one.
        names = {member.node: member.name for member in self._node.members() if member.is_alive}
        sent, errors = await self._node.call_all(names, OWN_REPORT, call.request, timeout_s=ASK_S)
        reports = [report for one in sent.values() for report in one.versions if report.version in kept]
        silent = [names[worker.node] for worker in serving.workers if worker.node in errors]
        config = machine.configs.of(model)
        reports = [with_connections(one, config) for one in merged(reports)]
        closed = [why_closed(machine, model, target) for target in config.targets]
        closed += [why_closed(machine, caller.model, model) for caller in machine.configs.calling(model)]
        is_unused = bool(config.links) and not serving.needs.container
        has_causes = not errors
        return SandboxReport(reports, sorted(silent), list(filter(None, closed)), is_unused, has_causes)


def _report_of(folder: OwnFolder, found: Findings) -> VersionReport:
    sentences = [one.text for one in found.refusals]
    return VersionReport(folder.version, sentences, found.refusals, found.causes)
