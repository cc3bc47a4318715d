"""What a transfer, a share or a revocation means for secrets, ports and addresses, in words."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from idunno.base.text import some_of
from idunno.coordinator.state_machine import fitting, hand_over, trust
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.features.owners.api import Departure
from idunno.models.hosted.access import port_list
from idunno.models.hosted.web import WEB
from idunno.wire.calls import Actor


def of_share(machine: MachineState, models: Sequence[str], user: str) -> Iterator[str]:
    if with_secrets := [model for model in models if machine.configs.of(model).secrets]:
        yield f"{user} may deploy {some_of(with_secrets)}, and so can read the secrets in the settings"


def of_grant(user: str, ports: Sequence[int]) -> str:
    return f"{user} is granted port {port_list(ports)}, as by `idunno network grant`, so that no model stops"


def grants_for(machine: MachineState, versions: Sequence[ModelRecord]) -> dict[str, tuple[int, ...]]:
    """The ports that each owner lacks for those of the versions that are in use."""
    lacking: dict[str, set[int]] = {}
    for version in versions:
        was_stopped = bool(version.denied) and not version.custody  # and not by the deployer's revocation
        if (
            not was_stopped
            and trust.is_user(machine, version.owner)
            and version in machine.versions_in_use(version.model)
        ):
            lacking.setdefault(version.owner, set()).update(
                trust.ungranted(machine, version.owner, version.access.ports)
            )
    return {user: tuple(sorted(ports)) for user, ports in lacking.items() if ports}


def of_transfer(machine: MachineState, models: Sequence[str], owner: str, to: str, actor: Actor) -> Iterator[str]:
    """Call this before the transfer."""
    yield from of_share(machine, models, to)
    if ports := trust.ungranted(machine, to, hand_over.ports_to_move(machine, models, owner, actor)):
        yield of_grant(to, ports)
    if co_owners := sorted({user for model in models for user in machine.shares.of(MODEL, model).users} - {owner, to}):
        yield f"the shares with {some_of(co_owners)} remain: see `idunno owner ls {to}`"
    used = [version for model in models for version in machine.versions_in_use(model)]
    personal = _models(one for one in used if one.access and not one.custody and deployer_of(one) == owner)
    if hand_over.moves_access(machine, actor):
        if personal:
            yield f"the secrets and ports of {personal} move too: from now on, `idunno config` changes these secrets"
        return
    remedy = f"{to} must deploy a version; an admin's transfer needs none"
    if personal:
        yield f"the secrets and ports of {personal} remain those of {owner}: to change that, {remedy}"
    if apps := _models(one for one in used if one.runtime == WEB):
        yield f"a `public=` address in node.toml no longer serves {apps}: it must name {to}, and {remedy}"


def of_revocation(machine: MachineState, user: str) -> Departure:
    """Call this before the revocation."""
    outlasting, departure = hand_over.outlasting_versions(machine, user), Departure()
    for serving in machine.registry.models():
        for version in machine.versions_in_use(serving.model):
            name = f"{version.model} version {version.version}"
            if not version.denied and (why := _why_it_ends(machine, version, user, outlasts=version in outlasting)):
                departure.ends.append(f"{name}: {why}")
            elif version in outlasting or (version.custody and deployer_of(version) == user):
                departure.keeps.append(name)
    return departure


def _why_it_ends(machine: MachineState, version: ModelRecord, user: str, *, outlasts: bool) -> str:
    is_deployer = deployer_of(version) == user
    if is_deployer and version.is_upstream:
        return "it names servers, so an admin must deploy it again before its next load"
    if outlasts:
        return trust.lacking_ports(machine, version.owner, version.access.ports)
    if is_deployer and version.access and not version.custody:
        return f"it has secrets or ports of {user}, which end for good"
    if version.owner == user and (version.custody or machine.configs.of(version.model).has_access):
        return "it has secrets or ports, and serves again once an admin transfers it"
    if _loses_its_nodes(machine, version, user):
        return "its image runs only as an admin's, and serves again once an admin transfers it"
    return ""


def _loses_its_nodes(machine: MachineState, version: ModelRecord, user: str) -> bool:
    remaining = {name for name in (deployer_of(version), version.owner) if trust.is_user(machine, name)}
    if not fitting.is_approved(version) or remaining != {user}:
        return False
    return not fitting.nodes_for(machine.roster, fitting.Planned(version.needs, version.files))


def _models(versions: Iterator[ModelRecord]) -> str:
    return some_of(sorted({version.model for version in versions}))
