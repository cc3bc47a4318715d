"""The steps of a deploy that keep a base instead of building one, and that record a new base."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.tasks import in_thread
from idunno.client.connection.base import Base
from idunno.client.containers.assembling import assemble
from idunno.client.containers.base_record import BaseRecord, obstacle_to, record_of
from idunno.client.containers.images import MadeImage
from idunno.client.containers.stored_base import BuildNeeded, stored_base
from idunno.planner.builds.plans import ContainerPlan
from idunno.scheduler.api.applications import StoredModel

RENEWAL: Final = "`deploy --rebuild` gets new packages and security fixes"


async def without_build(
    client: Base,
    serving: StoredModel | None,
    plan: ContainerPlan,
    architecture: str,
    scratch: Path,
    inform: Callable[[str], None],
) -> MadeImage | None:
    """None if an engine must make the image. Raises InvalidArgument, OSError."""
    build = plan.build
    if build is None or build.written is None or plan.options.rebuild or not (serving and serving.needs.container):
        return None
    parts, context = build.written.parts, build.context
    try:
        stored = await stored_base(client, serving, parts, context, plan.options, architecture)
    except BuildNeeded as why:
        inform(f"the image needs a build, because {why}")
        return None
    inform(f"no build is needed: it keeps the packages of version {stored.version}, {_age(stored.record)}; {RENEWAL}")
    fingerprint = await in_thread(build.digest)
    return MadeImage(await in_thread(assemble, stored, parts, context, scratch), fingerprint)


async def with_base_record(made: MadeImage, plan: ContainerPlan, inform: Callable[[str], None]) -> MadeImage:
    """An engine's image, with what the next deploy needs to keep its base. Raises OSError."""
    build = plan.build
    if build is None or build.written is None:
        return made
    parts, context = build.written.parts, build.context
    if await in_thread(obstacle_to, parts, context):
        return made
    record = await in_thread(record_of, made.image, parts, context)
    if record is None:
        return made
    if _days(record) > 0:
        inform(f"the packages are from the engine's cache, {_age(record)}; {RENEWAL}")
    return made._replace(image=replace(made.image, base_record=msgspec.json.encode(record)))


def _days(record: BaseRecord) -> int:
    return (datetime.now(UTC) - record.built.astimezone(UTC)).days


def _age(record: BaseRecord) -> str:
    days = _days(record)
    return "installed " + ("less than a day ago" if days < 1 else "a day ago" if days == 1 else f"{days} days ago")
