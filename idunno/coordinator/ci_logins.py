"""The leader's checks of a new login for CI, and what it tells the admin (decision 104)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_label
from idunno.base.text import some_of
from idunno.coordinator.alias_owners import check_aliases
from idunno.coordinator.api import NewCiLogin
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.records import deployer_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.models.hosted.config import NO_CONFIG, flags_to_keep
from idunno.wire.calls import Actor, Role

MODELS_MAX: Final = 100
ADDRESSES_MAX: Final = 16
"""Keeps the value far below the 4 KiB that some CI systems can mask."""


def check_request(machine: ClusterStateMachine, request: NewCiLogin, actor: Actor) -> None:
    """Raises InvalidArgument, Conflict."""
    is_new = machine.roster.user(check_label("user", request.user)) is None
    if (is_new and not request.models) or len(request.models) > MODELS_MAX:
        raise InvalidArgument(f"name 1 to {MODELS_MAX} deployments for {request.user}, each with `--model NAME`")
    for model in request.models:
        if set(model) & set("*?["):
            raise InvalidArgument(f"{model[:80]!r} is a pattern, which nobody can co-own: name each deployment")
        check_aliases(SetConfig(check_label("model", model), NO_CONFIG), actor, machine)


def addresses(roster: Roster) -> list[str]:
    """Those of the nodes that are most likely to stay."""
    nodes = sorted(roster.nodes(), key=lambda node: (node.presence != "present", not node.voter))
    return [node.address for node in nodes[:ADDRESSES_MAX]]


def notes(machine: ClusterStateMachine, request: NewCiLogin) -> Iterator[str]:
    """What the user can reach, and what its deploys would lack."""
    user, roster = request.user, machine.roster
    models = sorted({*request.models, *machine.shares.models_of(user)})
    if models:
        yield f"{user} is a co-owner of {some_of(models, MODELS_MAX)}, so CI can reach their secrets and volumes"
    reports = (roster.resources(node.node).containers for node in roster.nodes())
    needs_permission = any(report is not None and report.is_for == "admins" for report in reports)
    for model in models:
        serving, config = machine.registry.find(model), machine.configs.of(model)
        if not present_actor(roster, owner := owner_of(machine, MODEL, model)).may(Role.ADMIN) and owner != user:
            yield f"{model} belongs to {owner}, who can read and replace what CI deploys"
        if needs_permission and not config.allow_images and (serving is None or serving.needs.container):
            yield f"to let CI deploy {model} as a container, run `idunno config {model} --allow-images`"
        if serving and deployer_of(serving) != user and (lost := flags_to_keep(serving.access, config)):
            yield (
                f"{model} has secrets or ports that only the deploys of {deployer_of(serving)} give it. So that a "
                f"deploy by CI has them too, {deployer_of(serving)} must run `idunno config {model} {lost}`"
            )
