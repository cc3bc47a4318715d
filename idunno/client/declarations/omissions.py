"""What an exported cluster file cannot declare, as comments for its end."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from idunno.base.text import some_of
from idunno.client.declarations import cluster_file
from idunno.client.declarations.cluster_file import ClusterFile, ModelEntry
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.streams.api import StreamInfo
from idunno.scheduler.api.applications import Application, StoredModel

RENUMBERED: Final = "Left out, because they name versions by number, and the fetched ones will be version 1:"
BROKEN: Final = "Left out, because one of their models was undeployed:"
OMITTED: Final = "Not in this file, so `idunno apply` does not restore it:"
NEVER_EXPORTED: Final = "users, HTTP keys, stored files, retention rules and jobs: `idunno snapshot` keeps these"


def commented(title: str, lines: Iterable[str]) -> str:
    return "\n" + "".join(f"# {line}".rstrip() + "\n" for line in (title, *lines))


def commented_tables(title: str, file: ClusterFile) -> str:
    return commented(title, cluster_file.write(file).split("\n")[:-1]) if file.applications or file.schedules else ""


def of_model(
    stored: StoredModel, rollout: Application | None, *, may_see_tracking: bool, is_stopped: bool
) -> Iterator[str]:
    name, serving = stored.settings.model, stored.settings.version
    tried = rollout.variants()[-1] if rollout is not None else None
    if others := [str(one) for one in stored.versions if one not in (serving, tried and tried.version)]:
        yield f"model {name}: the other versions, {some_of(others, 12)}"
    if tried is not None:
        what = "a shadow" if tried.shadow else f"a canary with {tried.weight} % of the requests"
        yield f"model {name}: version {tried.version}, {what}, and its rule if it has one"
    if stored.is_tracked and may_see_tracking:
        yield f"model {name}: the kept predictions, labels and accuracy"
    elif stored.is_tracked:
        yield f"model {name}: its tracking, which only {stored.owner} and admins can export"
    if serving in stored.with_reference:
        yield f"model {name}: its drift reference; give it again with `idunno drift {name} --reference FILE`"
    if stored.access.secrets:
        yield f"model {name}: the values of {some_of(stored.access.secrets)}; give them with `idunno secret set`"
    if stored.access.env_file:
        yield f"model {name}: the values of {some_of(stored.access.env_file)}; put them into its env_file"
    if stored.has_description:
        yield f"model {name}: its description"
    if stored.unloaded_by and not is_stopped:
        yield f"model {name}: that {stored.unloaded_by} has unloaded it"


def of_configs(models: Mapping[str, ModelEntry]) -> Iterator[str]:
    for name, entry in models.items():
        if entry.config is not None and entry.config.secrets:
            secrets = some_of(entry.config.secrets)
            yield f"model {name}: the values of {secrets} in its config; in another cluster, run `idunno secret set`"


def of_application(application: Application, *, may_see_tracking: bool) -> Iterator[str]:
    if application.tracked and may_see_tracking:
        yield f"application {application.name}: the kept predictions, labels and accuracy"
    elif application.tracked:
        yield f"application {application.name}: its tracking, which only {application.owner} and admins can export"


def of_owners(owners: Mapping[str, str]) -> Iterator[str]:
    """`owners`: by what they own."""
    for owner in sorted(set(owners.values())):
        owned = ", ".join(what for what, its in owners.items() if its == owner)
        yield f"the owner {owner} of {owned}; what is new belongs to whoever applies the file"


def of_streams(streams: Iterable[StreamInfo]) -> Iterator[str]:
    return (f"stream {one.name}: that it is paused" for one in streams if one.state == "paused")


def of_schedules(schedules: Iterable[ScheduleInfo]) -> Iterator[str]:
    return (f"schedule {info.name}: that it is paused" for info in schedules if info.state == "paused")
