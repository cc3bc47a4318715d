"""What a user must know after a change of settings: who gets them, and which have no effect."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from idunno.base.text import some_of
from idunno.coordinator.state_machine.fitting import why_none
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of, has_one_process, ports_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.features.config.api import ConfigChanged
from idunno.features.config.core import restarts
from idunno.models.hosted.companions import folder_advice, has_companions
from idunno.models.hosted.config import ModelConfig, entries, without
from idunno.models.hosted.link_advice import unused_links
from idunno.models.hosted.links import links_in
from idunno.models.hosted.variables import READ_AT_START
from idunno.models.hosted.volumes import KEEPS_SINCE
from idunno.models.hosted.web import WEB
from idunno.scheduler.state.unconfined import runs_code


def notices(
    machine: MachineState, command: SetConfig, before: ModelConfig, user: str, *, has_new_secret: bool
) -> ConfigChanged:
    """`machine` has applied the command of this user."""
    model, given = command.model, command.given
    notes, warnings = list[str](), list[str]()
    not_set = [key[:80] for key in command.unset if without(before, key) == before]
    if not_set and not command.cedes:
        warnings.append(f"the deployment had no setting {some_of(not_set)}")
    serving = machine.registry.find(model)
    late = [name for name in (*given.env, *given.secrets) if READ_AT_START.fullmatch(name)]
    if late and not (serving and serving.needs.container):
        warnings.append(f"{some_of(late)} may have no effect: variables are set after Python and NumPy have started")
    if given.secrets:
        warnings += _readers(machine, model, user)
    if given.hosts or given.public:
        notes.append(_addresses(machine, model))
    if given.allow_images:
        owner = owner_of(machine, MODEL, model)
        notes.append(f"{some_of([owner, *machine.shares.co_owners(MODEL, model, owner)])} may deploy images as {model}")
    if serving is not None:
        if before.allow_images and not serving.configured.allows_images and (why := why_none(machine.roster, serving)):
            warnings.append(f"version {serving.version} stops, because {why}")
        warnings += _unused(serving, given)
        if given.network and not before.network and not serving.access.ports and _is_checked_code(serving):
            warnings.append(
                f"version {serving.version} was deployed without a network, so a job may still repeat and alter rows "
                "to check its batching: deploy it again if it writes anything"
            )
        warnings += _unused_files(machine, model, before)
        if _has_one_replica(machine, serving) and (has_new_secret or restarts(before, machine.configs.of(model))):
            warnings.append(f"an outage of {model} begins: its only replica stops, and loads again on its GPU")
        notes += _replicas(serving, before, machine.configs.of(model))
        if serving.configured.is_stopped:
            notes.append(f"{model} is stopped: it gets these settings at `idunno start {model}`")
    elif machine.configs.of(model):
        notes.append(f"{model} has no version yet: its first deploy gets these settings")
    if given.sleep_after and (serving is None or has_one_process(serving)):
        notes.append(f"whatever {model} keeps in memory is lost at each sleep, and its own timers do not wake it")
    if given.links or given.public:
        warnings += _links(machine, model, given, user)
    if given.volumes:
        notes.append(f"with a volume, {model} has one process: see `idunno docs volumes`")
    if given.no_secondary:
        notes.append(
            f"without a secondary, {model} is down while the holder of its volume is, "
            "and a loss of that machine costs the writes since the last copy"
        )
    warnings += map(folder_advice, filter(has_companions, given.volumes))
    if given.volume_size and not _may_have_volume(machine, model):
        warnings.append("the size has no effect until `--volume PATH` names what to keep")
    if given.cache_size and not machine.configs.of(model).cache_dirs:
        warnings.append("the size has no effect until `--cache-dir PATH` names what to keep")
    if given.for_code:
        denied = (one for one in machine.registry.versions(model)[1:] if one.denied)
        warnings += [f"version {one.version} cannot serve again, because {one.denied}" for one in denied]
    return ConfigChanged(notes, warnings)


def _links(machine: MachineState, model: str, given: ModelConfig, user: str) -> Iterator[str]:
    config, serving = machine.configs.of(model), machine.registry.find(model)
    for link in links_in(given.links):
        owner = owner_of(machine, MODEL, link.target)
        if not owner:
            yield (
                f"there is no deployment {link.target} yet: the link works once you or an owner of {model} deploys it; "
                f"for one with another name, use `--link {link.host}=NAME:{link.port}`"
            )
        elif user not in (owner, *machine.shares.co_owners(MODEL, link.target, owner)):
            yield f"{link.target} belongs to {owner}, whose code gets all that {model} sends to it"
        rivals = [one for one in links_in(config.links) if one.port == link.port and one.target != link.target]
        if rivals or link.port in (ports_of(serving) if serving else config.network):
            other = f"the link {rivals[0]}" if rivals else "`--network`"
            yield f"{other} has port {link.port} too, so localhost does not reach {link.target}: call {link.host}"
    if config.public and config.links:
        yield f"{model} is public, so everyone can use {some_of(config.targets)}, as far as {model} passes calls on"
    if given.links and serving is not None and not serving.needs.container:
        yield unused_links(model)


def _is_checked_code(version: ModelRecord) -> bool:
    return runs_code(version.runtime) and version.runtime != WEB


def _readers(machine: MachineState, model: str, user: str) -> Iterator[str]:
    owner = owner_of(machine, MODEL, model)
    owners = {owner, *machine.shares.co_owners(MODEL, model, owner)}
    if others := sorted(owners - {user}):
        yield f"{some_of(others)} may deploy {model}, and so can read its secrets"
    deployers = {deployer_of(version) for version in machine.registry.versions(model) if not version.denied}
    if strangers := sorted(deployers - owners - {user}):
        yield f"the versions that {some_of(strangers)} deployed get these secrets too"


def _addresses(machine: MachineState, model: str) -> str:
    config, owner = machine.configs.of(model), owner_of(machine, MODEL, model)
    who = "everyone, with no key" if config.public else "callers with a key"
    domain = machine.domain.active
    hosts = [host for host in dict.fromkeys((*config.hosts, domain.host_of(model) if domain else "")) if host]
    return f"whatever {owner} deploys as {model} is for {who}, at {some_of(hosts) or 'any host name that it gets'}"


def _unused(serving: ModelRecord, given: ModelConfig) -> Iterator[str]:
    version = f"version {serving.version} is of kind {serving.runtime}"
    for_code = replace(given.for_code, volumes=given.volumes, no_secondary=given.no_secondary, links={})
    if for_code and not runs_code(serving.runtime):
        yield f"{version}, which runs no code of yours: it does not use {some_of(list(entries(for_code)))}"
    if given.cache_dirs and not serving.needs.container:
        yield f"version {serving.version} is no container, so it has no use for a cache directory"
    if serving.runtime != WEB and (for_apps := ModelConfig(health=given.health, hosts=given.hosts)):
        yield f"{version}, and no web app: it does not use {some_of(list(entries(for_apps)))}"


def _may_have_volume(machine: MachineState, model: str) -> bool:
    if machine.has_volume(model):
        return True
    if (serving := machine.registry.find(model)) is not None:
        return machine.may_keep(serving)
    return machine.roster.machine_version >= KEEPS_SINCE and not machine.configs.of(model).ephemeral


def _unused_files(machine: MachineState, model: str, before: ModelConfig) -> Iterator[str]:
    """What the volume has that the app no longer gets."""
    config, delete = machine.configs.of(model), f"until `idunno volume delete {model}`"
    if unset := some_of([path for path in before.volumes if path not in config.volumes]):
        if machine.has_volume(model) and machine.may_keep(machine.registry.get(model)):
            yield f"{model} still has its volume, for the files that it writes: see `idunno docs volumes`"
        else:
            yield f"what the app writes to {unset} no longer lasts; the volume keeps the present files {delete}"
    volume = machine.volumes.find(model)
    if volume is not None and volume.keeps and config.ephemeral and not before.ephemeral:
        yield f"{model} restarts without its kept files; `--unset ephemeral` brings them back, {delete}"


def _has_one_replica(machine: MachineState, serving: ModelRecord) -> bool:
    return serving.needs.gpus > 0 and len(machine.registry.replicas(serving.model)) == 1


def _replicas(serving: ModelRecord, before: ModelConfig, config: ModelConfig) -> Iterator[str]:
    if serving.runtime == WEB and config.counts != before.counts:
        yield (
            "the app has one process"
            if has_one_process(serving)
            else "the app has replicas, which share no memory or files"
        )
