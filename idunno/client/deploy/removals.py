"""What an undeploy deletes and breaks, and how that is told."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from idunno.base.errors import Conflict
from idunno.base.ids import application_named
from idunno.base.text import some_of
from idunno.features.schedules.api import ScheduleSpec
from idunno.features.streams.api import StreamSpec
from idunno.models.hosted.config import ModelConfig
from idunno.scheduler.api.applications import Removal, StoredModel

if TYPE_CHECKING:
    from idunno.features.discarded.api import Settled

SETTINGS: Final = "settings"
VOLUME: Final = "volume"
FILES_MAX: Final = 16


def of_settings(model: str) -> Removal:
    """That of a name without a version."""
    return Removal(model, [], [SETTINGS], [], [])


def has_only_settings(removal: Removal) -> bool:
    return not removal.versions and SETTINGS in removal.also_deleted


def removal_of(
    stored: StoredModel,
    config: ModelConfig,
    applications: Sequence[str] = (),
    streams: Iterable[StreamSpec] = (),
    schedules: Iterable[ScheduleSpec] = (),
    models: Container[str] = (),
    *,
    has_volume: bool = False,
    links: Sequence[str] = (),
) -> Removal:
    """`applications`: those that name the model. `streams`, `schedules` and `models`: all. `links`:
    as in Removal."""
    model = stored.settings.model
    parts = {
        "accuracy": stored.is_tracked,
        "drift references": stored.with_reference,
        "description": stored.has_description,
        SETTINGS: config,
        VOLUME: has_volume,
    }
    callers = [one.name for one in streams if one.model == model or one.model in applications]
    scheduled = [
        schedule.name
        for schedule in schedules
        if schedule.dataset.model == model
        or application_named(schedule.dataset.model, models, applications) in applications
    ]
    also_deleted = [part for part, has in parts.items() if has]
    return Removal(model, stored.versions, also_deleted, list(applications), callers, scheduled, list(links))


def with_files(removal: Removal, settled: Settled) -> Removal:
    """With a few of the files that its app has written, and that no volume has."""
    files = (file for one in settled.unkept for file in one.files or [f"some on {one.node}"])
    return replace(removal, files=list(dict.fromkeys(files))[:FILES_MAX])


def deleted_in_words(removal: Removal) -> str:
    if has_only_settings(removal):
        return "its settings"
    numbers = list(map(str, removal.versions))
    versions = f"version{'s' * (len(numbers) > 1)} {some_of(numbers, 12)}" if numbers else "all versions"
    parts = [*removal.also_deleted, *([f"files outside a volume ({some_of(removal.files)})"] if removal.files else [])]
    return versions + (f", with its {' and '.join(parts)}" if parts else "")


def users_in_words(removal: Removal) -> str:
    """Empty if nothing uses the model."""
    users = (
        ("application", removal.applications),
        ("stream", removal.streams),
        ("schedule", removal.schedules),
        ("linked app", removal.links),
    )
    return " and ".join(f"the {kind}{'s' * (len(names) > 1)} {some_of(names)}" for kind, names in users if names)


def check_unused(removal: Removal) -> None:
    """Raises Conflict."""
    if users := users_in_words(removal):
        where = (
            f"`idunno config {removal.links[0]}`" if removal.links else "`idunno app ls`, `stream ls` and `schedule ls`"
        )
        raise Conflict(f"{removal.model} is used by {users}, so it stays: see {where}")


def in_words(removal: Removal) -> str:
    """What has happened."""
    users = users_in_words(removal)
    return f"deleted from {removal.model}: {deleted_in_words(removal)}" + (users and f"; this breaks {users}")
