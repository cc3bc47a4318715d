"""The client RPCs for owners, and their types. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.coordinator.api import ByUser
from idunno.wire.calls import Method, Role

TRANSFER_S: Final = 600.0
"""Enough for a million files."""
PAGE_ROWS: Final = 100


class Ownership(msgspec.Struct, AsDataclass, frozen=True):
    """An object, and who may change it beside admins."""

    kind: str  # model | application | schedule | file (a folder or a file) | user (all that this user owns)
    name: str
    owner: str
    co_owners: list[str]


class OwnerChange(msgspec.Struct, AsDataclass, frozen=True):
    """What a transfer or a share has covered."""

    models: list[str] = []
    applications: list[str] = []
    schedules: list[str] = []
    files: int = 0
    jobs: int = 0
    warnings: list[str] = []  # what is left to do
    prefixes: list[str] = []  # the folders and files of the store that are shared


class ChangeOwner(msgspec.Struct, frozen=True):
    kind: str  # model (also for an application, and for files) | schedule | user
    name: str
    user: str  # the new owner, or the co-owner


class ListOwners(msgspec.Struct, frozen=True):
    user: str = ""  # only what this user owns or co-owns
    after: tuple[str, str] = ("", "")  # a kind and a name


class OwnerPage(msgspec.Struct, frozen=True):
    rows: list[Ownership]  # fewer than PAGE_ROWS on the last page


class Departure(msgspec.Struct, frozen=True):
    """What a user's revocation would do to the versions in use, as in Revocation."""

    keeps: list[str] = []
    ends: list[str] = []


DEPARTURE: Final = Method("owner.departure", ByUser, Departure, Role.ADMIN, provisional=True)
OWNERS: Final = Method("owner.ls", ListOwners, OwnerPage, Role.READER)
TRANSFER: Final = Method("owner.transfer", ChangeOwner, OwnerChange, Role.USER, known_by="name")
SHARE: Final = Method("owner.share", ChangeOwner, OwnerChange, Role.USER, known_by="name")
UNSHARE: Final = Method("owner.unshare", ChangeOwner, OwnerChange, Role.USER, known_by="name")
