"""What the client does differently for nodes of earlier releases."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from idunno.base.compat import LAST_UNNUMBERED, batch_rejection_in, release_of, with_bad_row
from idunno.base.errors import IdunnoError, Incompatible, TooLarge
from idunno.client.connection.base import Base, Deadline
from idunno.client.connection.session import Session
from idunno.coordinator.api import OWNED, STATUS, UPGRADE_CHECK, ByUser, Member, Owned, Status, Upgrade, UpgradeResponse
from idunno.features.config.client import config_of
from idunno.features.doctor.api import Finding
from idunno.features.doctor.core.versions import of_versions
from idunno.features.locations.api import LOCATIONS, LocationList
from idunno.features.owners.api import DEPARTURE, Departure
from idunno.features.schedules.api import SCHEDULES, ScheduleList
from idunno.jobs.pipeline import Pipeline
from idunno.models import findings, requirements
from idunno.models.hosted.web import WEB
from idunno.models.requirements.install_options import OPTIONS_SINCE
from idunno.models.requirements.lines import name_of
from idunno.scheduler.api.applications import (
    APPLICATIONS,
    CHECK_UNDEPLOY,
    GET_PIPELINE,
    GetPipeline,
    ListApplications,
    StoredModel,
)
from idunno.scheduler.api.calls import ByModel, ModelInfo
from idunno.wire.calls import Empty

if TYPE_CHECKING:
    from idunno.models.kinds import FoundModel
    from idunno.models.requirements.stored import StoredRequirements

ASK_S: Final = 1.0
"""`members` must stay quick without a quorum."""
RELEASES_S: Final = 5.0
"""The leader waits 3 s for a silent node."""


async def members_with_releases(session: Session, members: list[Member]) -> list[Member]:
    version, supports = 0, {}
    with suppress(IdunnoError):  # then the releases are ranges
        status = await session.call(STATUS, Status(own=True), timeout_s=ASK_S)
        version = status.machine_version
        if version < LAST_UNNUMBERED and status.scheduler is not None:
            checked = await session.call(UPGRADE_CHECK, Upgrade(check=True), timeout_s=ASK_S)
            supports = {node.id: node.supports for node in checked.nodes}
    return [replace(one, version=release_of(one.version, supports.get(one.id, 0), at_least=version)) for one in members]


def upgrade_with_releases(response: UpgradeResponse) -> UpgradeResponse:
    nodes, why = [], response.why
    for node in response.nodes:
        release = release_of(node.software, node.supports, at_least=response.version)
        node_why = node.why.replace(f"idunno {node.software} ", f"idunno {release} ")
        why = why.replace(f"{node.name}: {node.why}", f"{node.name}: {node_why}")
        nodes.append(replace(node, software=release, why=node_why))
    return replace(response, nodes=nodes, why=why)


async def findings_with_releases(client: Base, findings: list[Finding]) -> list[Finding]:
    """Such a node takes all unnumbered releases for one."""
    others = [one for one in findings if one.check != "versions" or one.node]
    try:
        checked = await client._call(UPGRADE_CHECK, Upgrade(check=True), Deadline(None, RELEASES_S))
    except IdunnoError as error:
        return [*others, Finding("versions", "warning", f"not checked: {error}", "see `idunno status`")]
    known = {one.name: (one.software, one.supports) for one in checked.nodes if one.supports}
    return [*others, of_versions(known, checked.version if checked.ready else 0)]


async def departure(client: Base, user: str) -> Departure:
    with suppress(Incompatible):  # the node cannot tell
        return await client._call(DEPARTURE, ByUser(user))
    return Departure()


async def owned_by(client: Base, user: str) -> Owned | None:
    with suppress(Incompatible):  # the node cannot tell
        return await client._call(OWNED, ByUser(user))
    return None


async def check_undeploy(client: Base, model: str) -> None:
    with suppress(Incompatible):  # the node checks only the undeploy itself
        await client._call(CHECK_UNDEPLOY, ByModel(model))


async def linked_from(client: Base, stored: StoredModel, models: Iterable[ModelInfo]) -> list[str]:
    """The names with a link to the model. A node of 0.7.0 does not tell them, but has the settings
    of each web app."""
    if stored.linked_from is not None:
        return stored.linked_from
    apps = [info.model for info in models if info.runtime == WEB]
    return [app for app in apps if stored.settings.model in (await config_of(client, app)).targets]


def unsettled_in(why: str) -> list[str]:
    """What keeps a cluster from being settled. A node before 0.5.0 tells it only in words."""
    return [one for one in why.split("; ") if one and one != "there is only one voter"]


def predictor_error(error: IdunnoError, *, wants_search: bool) -> IdunnoError:
    """The error of a predictor's request, with its row. A process of 0.4.0 names only the first bad
    row, and searches only small requests if all rows seem bad."""
    error = with_bad_row(error)
    is_unsearched = wants_search and not error.bad_row and batch_rejection_in(str(error))
    return TooLarge(str(error)) if is_unsearched else error


def may_be_tracked(stored: StoredModel) -> bool:
    return stored.is_tracked or not stored.versions  # such a node tells neither


async def with_installable_lock(client: Base, found: FoundModel) -> FoundModel:
    """A worker of 0.5.0 resolves a lock again, and would store the result under the name of the
    exact environment. So its cluster gets only the versions, as from a client of 0.5.0."""
    from idunno.models.kinds.files import REQUIREMENTS, made_file

    if not found.machine_version:  # then idunno has not written its requirements.txt
        return found
    stored = await asyncio.to_thread(lambda: found.run_files.requirements)
    if (lock := stored.options.lock) is None:
        return found
    with suppress(Incompatible):
        await client._check_upgraded(OPTIONS_SINCE, "a lock")
        return found
    pins = made_file(REQUIREMENTS, await asyncio.to_thread(_only_versions, stored))
    files = [pins if file.name == REQUIREMENTS else file for file in found.files]
    warning = f"the versions of {lock.name} are installed without its hashes: deploy again after `idunno upgrade`"
    return dataclasses.replace(found, files=files, findings=[findings.Finding.plain(warning), *found.findings])


def _only_versions(stored: StoredRequirements) -> bytes:
    """A private package keeps its hashes, which tell it from a namesake."""
    lines = [stored.mode]
    for line in stored.lines:
        is_private = name_of(line.removeprefix(requirements.CONSTRAINT)) in stored.options.private
        lines.append(line if is_private else requirements.split_hashes(line)[0])
    text = "".join(f"{line}\n" for line in lines)
    return requirements.with_preferences(text.encode(), stored.preferences)


def lacks_kind(error: str, kind: str) -> str:
    """What a node's error means if the node takes a built-in kind for a missing plug-in."""
    from idunno.models.kinds import BUILT_IN

    if kind not in BUILT_IN or "cannot serve models of kind" not in error:
        return ""
    return f"runs an earlier release, which lacks the kind {kind}: see `idunno docs upgrade`"


@contextmanager
def needs_version_7(what: str) -> Iterator[None]:
    """Around a call that such a node does not know."""
    try:
        yield
    except Incompatible as error:
        if "has no method" not in str(error):
            raise
        raise Incompatible(
            f"{what} need state machine version 7, but a node runs an earlier release: upgrade all nodes, then run "
            "`idunno upgrade`"
        ) from error


async def schedules(client: Base) -> ScheduleList:
    with suppress(Incompatible):  # a cluster with such a node has none
        return await client._call(SCHEDULES, Empty())
    return ScheduleList([])


async def locations_and_schedules(client: Base) -> tuple[LocationList, ScheduleList]:
    with suppress(Incompatible):  # a cluster with such a node has none
        return await client._call(LOCATIONS, Empty()), await client._call(SCHEDULES, Empty())
    return LocationList([]), ScheduleList([])


async def pipeline(client: Base, name: str, deadline: Deadline) -> Pipeline | None:
    """The application that a job of this name runs; None if it runs a model."""
    with suppress(Incompatible):  # a cluster with such a node runs only models
        return (await client._call(GET_PIPELINE, GetPipeline(name), deadline)).pipeline
    return None


async def is_application(client: Base, name: str) -> bool:
    with suppress(Incompatible):  # release 0.1.0 has none
        return bool((await client._call(APPLICATIONS, ListApplications(name=name))).applications)
    return False
