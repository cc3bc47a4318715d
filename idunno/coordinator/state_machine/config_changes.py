"""The handler for the settings of a name (decision 85). The rules of machine.py apply."""

from __future__ import annotations

from collections.abc import Collection
from functools import reduce
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, PermissionDenied
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.ownership import first_owners, is_shared_with_ci, owner_of
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.commands import Deploy
from idunno.coordinator.state_machine.schema.configs import ConfigRecord, SetConfig
from idunno.coordinator.state_machine.schema.records import (
    MOVED,
    NEVER_SERVED,
    NOT_CONFIGURED,
    Configured,
    ModelRecord,
    deployer_of,
)
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.secrets import SecretRecord, holder_of, name_holder
from idunno.coordinator.state_machine.volume_changes import (
    check_new_settings,
    confine_to_holder,
    outlast_paths,
    set_takeover,
    with_volume,
)
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import (
    LASTING_SINCE,
    NO_CONFIG,
    ModelConfig,
    changed,
    entries,
    joined,
    normal_host,
    version_needed,
    without,
)
from idunno.models.hosted.replication import flag_against_sleep
from idunno.models.hosted.volumes import TAKEOVER_SINCE
from idunno.wire.calls import Actor, Role

CLAIMS_MAX: Final = 1_000
"""The names of one user that have settings, and no version."""
SECRETS_BYTES_MAX: Final = 256 * 1024
"""Of all secrets of a name, which a process gets in one message."""
_FOR_CODE: Final = ("env.", "secret.", "network.")


def _set_config(machine: MachineState, command: SetConfig, caller: Caller) -> Done:
    return machine.once(command, command.model, caller, lambda: _change(machine, command, caller.actor))


def _change(machine: MachineState, command: SetConfig, actor: Actor) -> Done:
    machine.roster.require_version(*version_needed(command.given, command.unset))
    if command.takeover is not None:
        machine.roster.require_version(TAKEOVER_SINCE, "taking files over into a volume")
    if command.cedes:
        machine.roster.require_version(LASTING_SINCE, "replacing the options of a deploy")
    model, old = command.model, machine.configs.record(command.model)
    config = changed(old.config, command.given, command.unset, has_domain=machine.domain.active is not None)
    secrets = _new_secrets(machine, command, actor)
    awaited = _awaited(machine, old, config, command.given, actor)
    versions = machine.registry.versions(model)
    ceded = [_ceding(record, command.cedes) for record in versions]
    if config == old.config and not secrets and awaited == old.awaited and ceded == versions:
        return Done(changed=False)
    owner, *co_owners = _owners(machine, command, actor)
    reaches_code = bool(secrets) or config.for_code != old.config.for_code or awaited != old.awaited
    reaches_code |= any(key.startswith(_FOR_CODE) for key in command.cedes)
    is_by_user = reaches_code and not actor.may(Role.ADMIN)
    overruled = _overruled(machine, model, command.cedes, actor) if is_by_user else []

    trust.check_user(machine, actor.name)
    if config.allow_images and not old.config.allow_images and not actor.may(Role.ADMIN):
        raise PermissionDenied(f"only admins may allow images: ask one to run `idunno config {model} --allow-images`")
    _check_hosts(machine, old, config, actor)
    _check_ports(machine, sorted(set(config.network) - set(old.config.network)), owner, actor)
    _check_links(machine, old, config, command.given, actor)
    _check_running(machine, old, config, overruled)
    _check_secrets_fit(machine, model, command.sealed, config)
    check_new_settings(machine, model, config)
    if config.sleep_after and not old.config.sleep_after:
        _check_versions_may_sleep(machine, model)

    claimed_by = owner if machine.registry.find(model) is None else ""
    if claimed_by and not config and not is_shared_with_ci(machine, model):
        machine.forget_name(model)
        return Done()
    has_user_values = bool(config.for_code) and (is_by_user or old.is_by_user)
    cache_ids = {path: old.cache_ids.get(path) or machine.volumes.new_id(machine.now_ms) for path in config.cache_dirs}
    outlast_paths(machine, model, config)
    machine.configs.put(ConfigRecord(model, config, claimed_by, has_user_values, awaited, cache_ids))
    for user in co_owners:
        machine.shares.share(MODEL, model, user)
    _store_secrets(machine, old, config, secrets)
    _update_versions(machine, model, command.cedes, overruled, actor)
    if set(config.volumes) - set(old.config.volumes):
        set_takeover(machine, model, command.takeover)
    configure_versions(machine, model)
    machine.retry_failed(model)
    machine.emit(e.ModelChanged(model))
    return Done()


def check_settings(machine: MachineState, command: Deploy, settings: ModelConfig) -> None:
    """For the settings of a deploy. Raises Conflict, InvalidArgument."""
    machine.roster.require_version(LASTING_SINCE, "a deploy whose variables last")
    secrets = tuple(name for name in settings.secrets if name in command.access.secret_names)
    ports = tuple(port for port in settings.network if port in command.access.ports)
    if settings != ModelConfig(env=settings.env, secrets=secrets, network=ports):
        raise InvalidArgument("a deploy sets only variables, and the secrets and ports of its version")
    joined(machine.configs.of(command.model), settings)


def settle_deploys(machine: MachineState) -> None:
    """Call this after each command: any that changes a model may let a version take over. A later
    deploy must not give up its values for those of this one."""
    for model in dict.fromkeys(one.model for one in machine.effects if isinstance(one, e.ModelChanged)):
        serving = machine.registry.find(model)
        if serving is None or not serving.settings or serving.before == NEVER_SERVED or serving.denied:
            continue
        if not (machine.registry.pending(model) or machine.registry.rollout(model)):
            _settle(machine, serving, serving.settings)


def _settle(machine: MachineState, serving: ModelRecord, given: ModelConfig) -> None:
    """Give the name what the deploy of its serving version has set. The version's processes keep
    their values, so none restarts. What `idunno config` would refuse stays the version's own, and
    the next deploy takes it from there."""
    model, actor = serving.model, present_actor(machine.roster, deployer_of(serving))
    if serving.custody or not (trust.is_user(machine, actor.name) and trust.is_user(machine, serving.owner)):
        return
    ungranted = trust.ungranted(machine, serving.owner, given.network)
    given = replace(given, network=tuple(port for port in given.network if port not in ungranted))
    if not given:
        return
    old, keys, is_by_user = machine.configs.record(model), entries(given), not actor.may(Role.ADMIN)
    own = machine.secrets.by_variable(serving)
    copies = [_copy_for_name(model, name, own[name]) for name in given.secrets]
    distinct = {name: sealed for sealed, name in {one.sealed: one.name for one in copies}.items()}
    overruled = _overruled(machine, model, keys, actor) if is_by_user else []
    try:
        config = joined(old.config, given)
        _check_running(machine, old, config, overruled)
        _check_secrets_fit(machine, model, distinct, config)
    except InvalidArgument, PermissionDenied, Exhausted:
        return
    machine.configs.put(replace(old, config=config, is_by_user=is_by_user or old.is_by_user))
    _store_secrets(machine, old, config, copies)
    _update_versions(machine, model, keys, overruled, actor)
    configure_versions(machine, model)


def _copy_for_name(model: str, name: str, own: SecretRecord) -> SecretRecord:
    """The state machine cannot decrypt an .env file, so each of its variables gets all of it."""
    copy = replace(own, owner=name_holder(model), name=name, sealed_for=own.owner)
    return replace(copy, sealed_as=own.name) if own.is_env_file else replace(copy, follows=True)


def _ceding(record: ModelRecord, keys: Collection[str]) -> ModelRecord:
    """The version without its own values for these keys, so that the name's apply."""
    if not keys:
        return record
    names = {key.partition(".")[2] for key in keys if key.startswith(("env.", "secret."))}
    access = Access(
        tuple(name for name in record.access.secrets if name not in names),
        tuple(port for port in record.access.ports if f"network.{port}" not in keys),
        tuple(name for name in record.access.env_file if name not in names),
    )
    if record.settings is None:
        record = replace(record, ceded=tuple(sorted({*record.ceded, *names})))
    else:
        own = [key for key in entries(record.settings) if key in keys or key.partition(".")[2] in names]
        record = replace(record, settings=reduce(without, own, record.settings) or NO_CONFIG)
    return replace(
        record,
        access=access or NO_ACCESS,  # a snapshot omits only the default itself
        custody=record.custody if access else "",
        workers_wanted=0 if "workers" in keys else record.workers_wanted,
        workers_min=0 if "min-workers" in keys else record.workers_min,
        workers_max=0 if "max-workers" in keys else record.workers_max,
    )


def _overruled(machine: MachineState, model: str, cedes: Collection[str], actor: Actor) -> list[ModelRecord]:
    return [record for record in machine.registry.versions(model) if is_anothers(_ceding(record, cedes), actor)]


def _update_versions(
    machine: MachineState, model: str, cedes: Collection[str], overruled: list[ModelRecord], actor: Actor
) -> None:
    for record in machine.registry.versions(model):
        new = _ceding(record, cedes)
        if record in overruled:
            new = replace(new, configured=replace(new.configured, overruled_by=actor.name))
        machine.secrets.forget_version(record, but=machine.secrets.of_version(new))
        machine.registry.update(new)


def configure_versions(machine: MachineState, model: str) -> None:
    """Give each kept version what placement needs of the name's settings."""
    config = machine.configs.of(model)
    for record in machine.registry.versions(model):
        overruled_by = record.configured.overruled_by if config.for_code else ""
        record = with_volume(record, machine.has_volume(model))
        has_varied = bool(config.for_code) or record.configured.has_varied
        may_sleep = not flag_against_sleep(record.needs.gpus, record.workers_min)
        configured = Configured(
            bool(config),
            config.network,
            config.counts,
            overruled_by,
            has_varied,
            record.configured.has_volume,
            allows_images=config.allow_images,
            sleep_after=config.sleep_after if may_sleep else 0,
            is_stopped=record.configured.is_stopped,
        )
        if configured == NOT_CONFIGURED:
            configured = NOT_CONFIGURED  # a snapshot omits only the default itself
        machine.registry.update(replace(record, configured=configured))
    trust.enforce_on(machine, machine.registry.versions(model))
    confine_to_holder(machine, model)


def _owners(machine: MachineState, command: SetConfig, actor: Actor) -> tuple[str, ...]:
    """The name's owner, and the co-owners that a new name gets. Raises Exhausted."""
    if owner := owner_of(machine, MODEL, command.model):
        return (owner,)
    owners = first_owners(machine, command, actor)
    if list(machine.configs.claims().values()).count(owners[0]) >= CLAIMS_MAX:
        raise Exhausted(
            f"{owners[0]} has {CLAIMS_MAX} names with only settings, which is the limit: `idunno undeploy` makes room"
        )
    return owners


def is_anothers(record: ModelRecord, actor: Actor) -> bool:
    """Whether the version has something of its deployer that the actor's variables could misuse."""
    if record.needs.gpu:
        return True
    if not record.access.secret_names or record.custody == MOVED or record.denied == trust.REVOKED:
        return False
    return bool(record.custody) or deployer_of(record) != actor.name  # a revoked user's name may be reused


def _check_running(machine: MachineState, old: ConfigRecord, config: ModelConfig, overruled: list[ModelRecord]) -> None:
    """A change must not deny a version that is in use. Raises PermissionDenied."""
    for record in machine.versions_in_use(old.model):
        version = f"version {record.version} of {old.model}"
        if record in overruled:
            has = "a GPU" if record.needs.gpu else f"secrets of {deployer_of(record)}"
            raise PermissionDenied(
                f"{version} has {has}, so you may not change its variables, links, secrets or ports: "
                "ask an admin to change them, or deploy a version yourself first; see `idunno docs secrets`"
            )
        if config.has_access and not old.config.has_access and (why := trust.why_no_access(record)):
            raise PermissionDenied(f"{version} cannot have links, secrets or ports, because {why}")


def _check_versions_may_sleep(machine: MachineState, model: str) -> None:
    """A first version that has failed counts too, since a load or a restart may revive it. Raises
    Conflict."""
    for record in (*machine.registry.versions(model)[:1], *machine.versions_in_use(model)):
        if flag := flag_against_sleep(record.needs.gpus, record.workers_min):
            remedy = (
                "deploy it without that" if record.needs.gpus else f"run `idunno config {model} --unset min-workers`"
            )
            if record.needs.gpus:
                remedy += f", or instead of sleep, free its cards with `idunno stop {model}` while it is not needed"
            raise Conflict(
                f"{model} cannot sleep, because version {record.version} has `{flag}`, which keeps it loaded: {remedy}"
            )


def _check_ports(machine: MachineState, added: list[int], owner: str, actor: Actor) -> None:
    """The actor needs the grant too, or giving a name to an admin would open every port."""
    for user in (owner, actor.name):
        if why := trust.lacking_ports(machine, user, added):
            raise PermissionDenied(why)


def _check_links(
    machine: MachineState, old: ConfigRecord, config: ModelConfig, given: ModelConfig, actor: Actor
) -> None:
    """Every user may call every deployment, but not open another's to callers without a key."""
    for target in given.targets:
        owner = owner_of(machine, MODEL, target)
        if target == old.model:
            raise InvalidArgument(f"{target} cannot link to itself: in its container, call localhost at its own port")
        if not owner and target in machine.applications:
            raise InvalidArgument(
                f"{target} is an application, which a link cannot call: name a model of `idunno app show {target}`"
            )
        is_new = target not in old.config.targets or target in old.awaited
        if is_new and config.public and owner and not machine.shares.allows(actor, MODEL, target, owner):
            raise PermissionDenied(
                f"{old.model} is public, and {target} belongs to {owner}: ask an admin to add this link"
            )


def _awaited(
    machine: MachineState, old: ConfigRecord, config: ModelConfig, given: ModelConfig, actor: Actor
) -> dict[str, str]:
    """A link that is given, also again, accepts the present owner of its target."""
    awaited = {target: user for target, user in old.awaited.items() if target in config.targets}
    for target in given.targets:
        if machine.registry.find(target) is None:
            awaited[target] = owner_of(machine, MODEL, target) or awaited.get(target) or actor.name
        else:
            awaited.pop(target, None)
    return awaited


def close_links(machine: MachineState, undeployed: ModelRecord) -> None:
    """A link that was closed already keeps its expected user."""
    for caller in machine.configs.calling(undeployed.model):
        machine.configs.put(replace(caller, awaited={undeployed.model: undeployed.owner} | caller.awaited))
        machine.emit(e.ModelChanged(caller.model))


def open_links(machine: MachineState, first: ModelRecord) -> None:
    """Open the links that await this first version, unless it is a stranger's. A stranger may
    also have claimed the name, and then shared it or given it away."""
    claimant = machine.shares.lineage(MODEL, first.model, first.owner)[0]
    is_admins = present_actor(machine.roster, first.owner).may(Role.ADMIN)
    for caller in machine.configs.calling(first.model):
        awaited, owner = dict(caller.awaited), owner_of(machine, MODEL, caller.model)
        known = {awaited.pop(first.model, ""), owner, *machine.shares.co_owners(MODEL, caller.model, owner)}
        if claimant in known or (deployer_of(first) in known and (first.owner in known or is_admins)):
            machine.configs.put(replace(caller, awaited=awaited))
        machine.emit(e.ModelChanged(caller.model))


def _check_hosts(machine: MachineState, old: ConfigRecord, config: ModelConfig, actor: Actor) -> None:
    added = [host for host in config.hosts if host not in old.config.hosts]
    becomes_public = config.public and not old.config.public
    if (added or becomes_public) and not actor.may(Role.ADMIN):
        raise PermissionDenied("only admins may assign a host name, or make one public: ask one")
    for host in added:
        for node in machine.roster.nodes():
            if host in map(normal_host, (node.name, node.address.rpartition(":")[0])):
                raise Conflict(f"{host} is a name of node {node.name}: give the app a host name of its own")
        if any(host == domain.name for domain in machine.domain.settings()):
            raise Conflict(f"{host} is the cluster's domain, which has the API: give the app another host name")
        machine.configs.check_unassigned(host)


def end_public_without_host(machine: MachineState) -> None:
    """The domain is gone, and a later host name must not be public by surprise."""
    for record in machine.configs.records():
        if record.config.public and not record.config.hosts:
            private = replace(record.config, public=False)
            if record.claimed_by and not private and not is_shared_with_ci(machine, record.model):
                machine.forget_name(record.model)
            else:
                machine.configs.put(replace(record, config=private))
                configure_versions(machine, record.model)
                machine.emit(e.ModelChanged(record.model))


def _new_secrets(machine: MachineState, command: SetConfig, actor: Actor) -> list[SecretRecord]:
    """The name's copies of the given secrets, as far as they differ. A version that was handed
    over gets them too: nobody else could change its copies."""
    handed_over = [record for record in machine.registry.versions(command.model) if record.custody]
    records = []
    for name, sealed in command.sealed.items():
        holders = [holder_of(record) for record in handed_over if name in record.access.secret_names]
        for holder in (name_holder(command.model), *holders):
            old = machine.secrets.find(holder, name)
            if old is None or old.sealed != sealed:
                records.append(SecretRecord(holder, name, sealed, machine.now_ms, sealed_for=actor.name))
    return records


def _check_secrets_fit(machine: MachineState, model: str, sealed: dict[str, bytes], config: ModelConfig) -> None:
    kept = {record.name: record for record in machine.secrets.of_name(model, config) if record.name not in sealed}
    files = {record.sealed for record in kept.values() if record.sealed_as}
    single = [record.sealed for record in kept.values() if not record.sealed_as]
    if sum(map(len, (*files, *single, *sealed.values()))) > SECRETS_BYTES_MAX:
        raise Exhausted(f"the secrets of a name may have {SECRETS_BYTES_MAX:,} bytes in all: unset some")


def _store_secrets(machine: MachineState, old: ConfigRecord, config: ModelConfig, secrets: list[SecretRecord]) -> None:
    for name in old.config.secrets:
        if name not in config.secrets:
            machine.secrets.remove(name_holder(old.model), name)
    for secret in secrets:
        machine.secrets.put(secret)
    if secrets:
        machine.emit(e.SecretSet())


HANDLERS: Final[Handlers] = {SetConfig: _set_config}
