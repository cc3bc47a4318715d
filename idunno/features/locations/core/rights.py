"""Who may read and write a URL.

Locations may contain each other, and their rights add up. Admins may use every location, but they
too write only its writable folders. `sdfs:` checks the owners of its files itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.features.locations.api import Location
from idunno.jobs.urls import SDFS, as_folder, contains
from idunno.wire.calls import Actor, Role

_REPLACES: Final = ", and repeats each --write and --user that the location has, because this replaces it"


def normalized(location: Location) -> Location:
    """With canonical folders, sorted and without repetitions. Raises InvalidArgument."""
    url = as_folder(location.url)
    if url.startswith(SDFS):
        raise InvalidArgument("sdfs: needs no location: name s3://BUCKET/ or file:///PATH/")
    write = sorted({as_folder(folder) for folder in location.write})
    for folder in write:
        if not contains(url, folder):
            raise InvalidArgument(f"{folder} is not inside {url}: add it as a location of its own")
    return Location(url=url, write=tuple(write), users=tuple(sorted(set(location.users))))


def may_use(location: Location, actor: Actor) -> bool:
    return actor.may(Role.ADMIN) or actor.name in location.users


def root_for(locations: Sequence[Location], actor: Actor, url: str, *, writes: bool) -> str:
    """The innermost location around `url`, which may be a mount. Raises PermissionDenied."""
    if not actor.may(Role.USER):
        raise PermissionDenied(f"{actor.name} is revoked or may only read: run the job as another user")
    if url.startswith(SDFS):
        return SDFS
    around = [location for location in locations if contains(location.url, url)]
    usable = [location for location in around if may_use(location, actor)]
    if not usable:
        option = "" if actor.may(Role.ADMIN) else f" --user {actor.name}"
        raise PermissionDenied(
            f"{url} is in no location that {actor.name} may use: see `idunno location ls`; "
            f"an admin allows it with `idunno location add URL{' --write FOLDER' if writes else ''}{option}`{_REPLACES}"
        )
    if writes and not any(contains(folder, url) for location in usable for folder in location.write):
        raise PermissionDenied(
            f"{actor.name} may not write {url}: see `idunno location ls`; "
            f"an admin allows it with `idunno location add {usable[0].url} --write FOLDER`{_REPLACES}"
        )
    return max((location.url for location in around), key=len)


def check_readers(locations: Sequence[Location], source: str, output: str) -> None:
    """Raises PermissionDenied if a user can read some of `output`, but not all of `source`. The
    locations must not list admins. What a job writes to `sdfs:` is private to its user."""
    if source.startswith(SDFS):
        return
    step = "choose another output, or allow it with --share-results"
    readers = {user for location in locations if contains(location.url, source) for user in location.users}
    for location in locations:
        if (contains(location.url, output) or contains(output, location.url)) and set(location.users) - readers:
            raise PermissionDenied(f"some users can read {output}, but not {source}: {step}")
