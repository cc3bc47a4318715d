"""The client RPCs for locations, and their types. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role

CHECK_S: Final = 60.0
"""ADD_LOCATION and CHECK_LOCATIONS need this long to report a store that does not respond."""


class Location(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    """A folder in S3 or on all nodes that dataset jobs may use."""

    url: str
    write: tuple[str, ...] = ()  # the folders in it that may be written
    users: tuple[str, ...] = ()  # who may use it, beside admins


class LocationCheck(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    url: str
    nodes: list[str] = []  # the names of those that reach it
    problems: dict[str, str] = {}  # by the node's name
    warnings: list[str] = []  # what could not be proved, and folders without conditional writes


class AddLocation(msgspec.Struct, frozen=True):
    """Replaces the location with that URL. Fails, and changes nothing, if a node has a problem."""

    location: Location


class RemoveLocation(msgspec.Struct, frozen=True):
    url: str


class LocationList(msgspec.Struct, frozen=True):
    locations: list[Location]  # that the caller may use, as `rights.normalized` gives them, by URL
    own: list[str] = []  # the URLs of those that the caller has added


class LocationChecks(msgspec.Struct, frozen=True):
    checks: list[LocationCheck]


ADD_LOCATION: Final = Method("location.add", AddLocation, LocationCheck, Role.ADMIN)
LOCATIONS: Final = Method("location.ls", Empty, LocationList, Role.READER)
REMOVE_LOCATION: Final = Method("location.rm", RemoveLocation, Empty, Role.ADMIN)
CHECK_LOCATIONS: Final = Method("location.check", Empty, LocationChecks, Role.ADMIN, provisional=True)
