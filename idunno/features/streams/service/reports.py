# What nodes tell each other about their streams, and a stream's state as users see it.
from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.features.streams.api import ByName, Progress, StreamInfo, StreamSpec
from idunno.features.streams.core.specs import connectors_of
from idunno.features.streams.service.records import Stream
from idunno.plugins.connectors.registry import CONNECTORS
from idunno.wire.calls import Empty, Method, Peers, Role
from idunno.wire.fan_out import ask_all

log = logging.getLogger("idunno.node")

ASK_S: Final = 1.0
"""The timeout for a node's report. A user may be waiting for `status`."""


class Report(msgspec.Struct, frozen=True):
    connectors: set[str]  # the installed ones
    streams: dict[str, tuple[int, Progress]]  # with the version of the settings that it has seen


REPORT: Final = Method("stream.report", Empty, Report, Role.NODE, provisional=True)
WAIT_STOPPED: Final = Method("stream.wait_stopped", ByName, Empty, Role.NODE, provisional=True)


async def ask(peers: Peers, nodes: Iterable[NodeId]) -> dict[NodeId, Report]:
    """Without the nodes that do not respond."""
    reports, silent = await ask_all(nodes, lambda node: peers.to(node).call(REPORT, Empty(), timeout_s=ASK_S))
    for node, error in silent.items():
        log.debug("no report of streams", extra={"node_id": node, "error": str(error)})
    return reports


def counts_of(progress: Progress) -> Progress:
    """What stays true when its process is replaced."""
    return Progress(succeeded=progress.succeeded, failed=progress.failed)


def able(spec: StreamSpec, nodes: Iterable[NodeRecord], reports: Mapping[NodeId, Report]) -> list[NodeRecord]:
    """Those of `nodes` that could run the stream."""
    needed = connectors_of(spec)
    return [node for node in nodes if node.node in reports and needed <= reports[node.node].connectors]


def info_of(
    stream: Stream, holder: NodeRecord | None, working: list[NodeRecord], reports: Mapping[NodeId, Report]
) -> StreamInfo:
    spec = stream.settings.spec
    report = reports.get(holder.node) if holder is not None else None
    seen, progress = report.streams.get(stream.name, (0, Progress())) if report is not None else (0, Progress())
    if seen < stream.settings.version:
        progress = counts_of(progress)
    if stream.is_restored:
        reason = f"it may still run in the cluster from before the restore; if not: `idunno stream resume {spec.name}`"
    elif stream.is_paused:
        reason = ""
    elif holder is not None:
        reason = progress.problem if report is not None else f"its node {holder.name} does not respond"
    elif not working:
        reason = "all nodes are paused: see `idunno members`"
    elif not able(spec, working, reports):
        commands = " and ".join(f"`{CONNECTORS[name].install_command}`" for name in sorted(connectors_of(spec)))
        reason = f"no working node has its connectors; run {commands} on the nodes"
    else:
        reason = ""
    state = "paused" if stream.is_paused else "waiting" if reason else "starting" if progress.lag is None else "running"
    return StreamInfo(
        **msgspec.structs.asdict(spec),
        state=state,
        node=holder.name if holder is not None else "",
        lag=None if stream.is_paused else progress.lag,
        succeeded=progress.succeeded,
        failed=progress.failed,
        takeovers=stream.claim.takeovers,
        reason=reason or ("" if stream.is_paused else progress.draining),
        waits_for_model=state == "waiting" and progress.is_of_model and not progress.is_local,
    )
