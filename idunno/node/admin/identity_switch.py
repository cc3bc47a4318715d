# Turns the directory of one node into that of another one,
# in small steps. A crash after any of them does no harm.
#
# Rule 1: everything new is first completed in `recovered.new/`, and its plan is written last. Until
#         then nothing has happened.
# Rule 2: the switch is decided when that folder is renamed to `recovering/`. From then on no node
#         can be started here, and the next run of the command resumes the switch.
# Rule 3: the old files are moved aside. They are never deleted, and never overwrite anything. Each
#         step is idempotent. The identity is replaced last, in one rename.
from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.descriptors import sync_directory
from idunno.base.errors import Conflict, Corrupt, Incompatible
from idunno.base.ids import NodeId
from idunno.base.os_errors import exists
from idunno.node.directory.identity import DECIDED, IDENTITY_FILE
from idunno.node.system.disk import replace_file

PREPARED: Final = "recovered.new"
PLAN_FILE: Final = "plan.json"
DONE: Final = "done"
"""The name that the plan's folder gets when the switch is done. It is then kept with the old
files."""
FORMAT: Final = 1
REPLACED: Final = (
    "log",
    "ca.pem",
    "ca.key",
    "node.pem",
    "node.key",
    "cluster.key",
    "peers.json",
    "recovered.json",
    "joining.json",
    "node.toml",
)
"""The files that belong to an identity, except `identity.json` itself. Blocks, small contents, the
key for secrets, the node's own logs and the boot number stay where they are."""
KEPT: Final = ("node.toml", "recovered.json")
"""The files that stay when there is no new one to replace them."""

Step = Callable[[str], None]
"""Called with the name of each step before it begins. A test may raise to simulate a crash."""


class Party(msgspec.Struct, frozen=True):
    node: NodeId
    name: str


class Plan(msgspec.Struct, frozen=True):
    """`plan.json`."""

    format: int
    what: str  # recover | restore | adopt
    recovery: str  # equal in all directories of one recovery
    cluster: str  # the new cluster
    before: str  # the old cluster; "" when there was none
    parties: list[Party]  # the nodes whose directories are switched
    aside: str  # the folder for the old files
    names: list[str]  # the new files
    at: str

    @classmethod
    def of(
        cls, what: str, recovery: str, cluster: str, before: str, parties: list[Party], names: list[str], at: str
    ) -> Plan:
        """A new plan, with a name for the folder of the old files."""
        stamp = at[:19].replace(":", "").replace("-", "")
        aside = f"recovered-from-{before[:8] or 'nothing'}-{stamp}-{recovery[:4]}"
        return cls(FORMAT, what, recovery, cluster, before, parties, aside, names, at)


def quiet(_: str) -> None:
    """A Step that does nothing."""


def prepare(directory: Path, plan: Plan, fill: Callable[[Path], None], step: Step = quiet) -> None:
    """Make `recovered.new/` with `fill`, then write its plan. It replaces what an interrupted
    attempt left."""
    place = directory / PREPARED
    step("clear what is half prepared")
    (place / PLAN_FILE).unlink(missing_ok=True)  # first, so that a half-removed folder does not count as prepared
    if exists(place):
        sync_directory(str(place))
        shutil.rmtree(place)
    step("make the folder")
    place.mkdir(mode=0o700)
    fill(place)
    step("write the plan")
    for name in plan.names:
        assert exists(place / name), f"{name} is planned and not prepared"
    replace_file(str(place / PLAN_FILE), msgspec.json.format(msgspec.json.encode(plan)))
    sync_directory(str(directory))


def prepared(directory: Path) -> Plan | None:
    """The plan that was prepared here but not begun. Raises Corrupt, Incompatible."""
    return _plan(directory / PREPARED / PLAN_FILE)


def decided(directory: Path) -> Plan | None:
    """The plan whose switch was begun here but not finished. Raises Corrupt, Incompatible."""
    return _plan(directory / DECIDED / PLAN_FILE)


def decide(directory: Path, step: Step = quiet) -> None:
    for name in REPLACED:
        if os.path.ismount(directory / name):
            raise Conflict(
                f"{directory / name} is a mount point and cannot be moved: unmount it, copy its "
                "content there, and run this again"
            )
    step("decide")
    os.rename(directory / PREPARED, directory / DECIDED)
    sync_directory(str(directory))


def finish(directory: Path, step: Step = quiet) -> None:
    """Finish the switch from wherever it is. Does nothing when there is none.

    Raises OSError; call it again after that.
    """
    plan = decided(directory)
    if plan is None:
        return
    place, aside = directory / DECIDED, directory / plan.aside
    step("make the folder for what was there")
    aside.mkdir(mode=0o700, exist_ok=True)
    sync_directory(str(directory))
    _put_aside(directory, place, aside, plan, step)
    _put_in_place(directory, place, plan, step)
    for left in place.iterdir():
        if left.name != PLAN_FILE:
            raise Corrupt(
                f"{left} belongs neither to the old nor to the new identity: move it away, then run this again"
            )
    step("say that it is done")
    os.rename(place, aside / DONE)
    sync_directory(str(aside))
    sync_directory(str(directory))


def _put_aside(directory: Path, place: Path, aside: Path, plan: Plan, step: Step) -> None:
    identity = directory / IDENTITY_FILE
    if exists(identity) and exists(place / IDENTITY_FILE) and not exists(aside / IDENTITY_FILE):
        step("copy the identity aside")
        replace_file(str(aside / IDENTITY_FILE), identity.read_bytes())
    for name in REPLACED:
        if name in KEPT and name not in plan.names:
            continue
        waits = exists(place / name) or name not in plan.names  # otherwise the new file is in place already
        if waits and os.path.lexists(directory / name):
            if os.path.lexists(aside / name):
                raise Conflict(f"{aside / name} exists already: move it away, then run this again")
            step(f"put {name} aside")
            os.rename(directory / name, aside / name)
            sync_directory(str(aside))
            sync_directory(str(directory))


def _put_in_place(directory: Path, place: Path, plan: Plan, step: Step) -> None:
    for name in sorted(plan.names, key=lambda name: name == IDENTITY_FILE):
        if exists(place / name):
            step(f"put the new {name} in place")
            os.rename(place / name, directory / name)
            sync_directory(str(directory))
            sync_directory(str(place))


def _plan(path: Path) -> Plan | None:
    try:
        plan = msgspec.json.decode(path.read_bytes(), type=Plan)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"{path} is damaged ({error}): move {path.parent} away, then run this again") from None
    if plan.format != FORMAT:
        raise Incompatible(
            f"{path} has format {plan.format}, but this version reads {FORMAT}: use the idunno that wrote it"
        )
    names = {IDENTITY_FILE, *REPLACED}
    if not set(plan.names) <= names or "/" in plan.aside or plan.aside in (".", "..", ""):
        raise Corrupt(f"{path} has invalid entries: move {path.parent} away, then run this again")
    return plan
