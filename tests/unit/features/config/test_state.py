"""Who may change a name's settings, and what they and its versions outlast."""

import random
from contextlib import suppress

import pytest

from idunno.base.errors import Conflict, IdunnoError, PermissionDenied
from idunno.coordinator.backup_file import for_a_report
from idunno.coordinator.owners import reserved_owners
from idunno.coordinator.refounding import Founding, refound
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.hand_over import public_owners
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import counts_of, has_one_process, ports_of
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetSecret
from idunno.coordinator.state_machine.schema.team_commands import Share, Transfer
from idunno.features.owners.core import of_revocation
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.wire.calls import Actor, Role
from tests.support.seeds import seeds
from tests.support.state_machine import ALICE, BOB, N1, SYSTEM, World, machine_from, snapshot_of, user
from tests.unit.features.config.support import TO_BOB, change, refused, serving, team
from tests.unit.features.secrets.versions import MODEL, ROOT, TOKEN, deploy, given, set_up

CARA = Actor("cara", Role.USER)
ALL = Access(("TOKEN",), (5432,), ("A",))


@pytest.fixture
def world():
    return team(World.newest())


def of_name(world):
    return [one.sealed for one in world.machine.secrets.of_name("m", world.machine.configs.of("m"))]


def test_settings_outlast_deploys_rollbacks_and_snapshots_but_no_undeploy(world):
    world.do(change(sealed={"DB": b"password"}, network=(443,), workers=2))
    first, _ = deploy(world, NO_ACCESS), deploy(world, ALL)
    assert ports_of(serving(world)) == (443, 5432)
    world.do(c.Rollback("m", first, (N1,)))
    set_up(world, first)
    world.machine = machine_from(snapshot_of(world.machine))
    assert (ports_of(serving(world)), counts_of(serving(world)).wanted, of_name(world)) == ((443,), 2, [b"password"])
    assert b"password" not in snapshot_of(for_a_report(world.machine))
    world.do(c.Undeploy("m"))
    assert not world.machine.configs.records()
    assert [one.owner for one in world.machine.secrets.records()] == ["alice"]


def test_the_last_removed_host_names_are_remembered_until_they_are_assigned_again(world, monkeypatch):
    monkeypatch.setattr("idunno.coordinator.state_machine.schema.configs.FORMER_HOSTS_MAX", 2)
    world.do(change(hosts=("a.example", "b.example", "c.example")), ROOT)
    world.do(change("host.b.example"), ROOT)
    assert world.machine.configs.former_hosts == ("b.example",)
    world.do(c.Undeploy("m"), ROOT)
    world.machine = machine_from(snapshot_of(world.machine))
    assert world.machine.configs.former_hosts == ("a.example", "c.example")
    world.do(change(model="other", hosts=("a.example",)), ROOT)
    assert world.machine.configs.former_hosts == ("c.example",)


def test_workers_of_the_name_give_replicas_unless_the_version_has_its_own(world):
    version = deploy(world, replication="single")
    world.do(change(workers=3))
    assert not has_one_process(serving(world))
    world.do(c.Configure("m", version, 1, 0, 1_000, 0, 0))
    assert has_one_process(serving(world))


@pytest.mark.parametrize("release", [c.Undeploy("m"), change("workers")])
def test_a_setting_claims_a_free_name(world, release):
    world.do(change(workers=2))
    for command in (change(workers=3), change(model="endpoint.m", workers=3), c.Undeploy("m")):
        assert refused(world, command, BOB) is PermissionDenied
    with pytest.raises(PermissionDenied):
        deploy(world, NO_ACCESS, BOB, folder="shared")
    with pytest.raises(Conflict):
        deploy(world, NO_ACCESS, ROOT)
    world.do(release)
    deploy(world, NO_ACCESS, BOB)


def test_a_claim_can_be_transferred_and_shared(world):
    world.do(change(hosts=("a.example",)), ROOT)
    world.do(Transfer(MODEL, ROOT.name, "alice"), ROOT)
    world.do(Share(MODEL, "alice", "bob"))
    deploy(world, NO_ACCESS, BOB)
    assert (serving(world).owner, world.machine.configs.of("m").hosts) == ("alice", ("a.example",))


def test_a_late_retry_does_not_undo_a_later_change(world):
    for request, workers in (("r1", 1), ("r2", 2), ("r1", 1)):
        world.do(change(workers=workers), request=request)
    assert world.machine.configs.of("m").workers == 2


def test_only_admins_assign_hosts_and_none_that_is_taken(world):
    deploy(world)
    assert refused(world, change(hosts=("a.example",))) is PermissionDenied
    world.do(change(hosts=("a.example",)), ROOT)
    assert refused(world, change(public=True)) is PermissionDenied
    for host in ("a.example", world.machine.roster.name(N1)):
        assert refused(world, change(model="other", hosts=(host,)), ROOT) is Conflict
    world.do(change("host"))
    world.do(change(model="other", hosts=("a.example",)), ROOT)


def test_ports_need_the_current_grant_of_the_owner_and_that_of_who_adds_them(world):
    version = deploy(world, NO_ACCESS)
    world.do(Share(MODEL, "alice", "bob"))
    for port, actor in ((80, ALICE), (80, ROOT), (443, BOB)):
        assert refused(world, change(network=(port,)), actor) is PermissionDenied
    world.do(change(network=(443,)))
    assert refused(world, TO_BOB) is Conflict
    world.do(c.GrantPorts("alice", (443,), remove=True), ROOT)
    assert set_up(world, version) == "failed"
    assert refused(world, Transfer(MODEL, "alice", ROOT.name)) is Conflict
    world.do(change("network.443"))
    assert set_up(world, version) == "deployed"


@pytest.mark.parametrize("way", [{"is_indirect": True}, {"folder": "shared"}])
@pytest.mark.parametrize("access", [change(sealed={"DB": b"x"}), change(network=(443,))])
def test_an_indirect_deploy_gets_no_secrets_or_ports_in_any_order(world, way, access):
    indirect = deploy(world, NO_ACCESS, **way)
    world.do(change(env={"A": "1"}))
    assert refused(world, access) is PermissionDenied
    deploy(world, NO_ACCESS)
    world.do(access)
    assert refused(world, c.Rollback("m", indirect, (N1,))) is Conflict
    with pytest.raises(PermissionDenied):
        deploy(world, NO_ACCESS, **way)


def test_a_co_owner_cannot_redirect_code_that_has_the_secrets_of_another(world):
    hers, redirect = deploy(world), change(env={"API_URL": "elsewhere"})
    world.do(Share(MODEL, "alice", "bob"))
    world.do(change(workers=2), BOB)
    assert refused(world, redirect, BOB) is PermissionDenied
    deploy(world, NO_ACCESS, BOB)
    world.do(redirect, BOB)
    assert refused(world, c.Rollback("m", hers, (N1,)), BOB) is Conflict
    world.do(change("env"), BOB)
    world.do(c.Rollback("m", hers, (N1,)), BOB)


def test_an_admins_transfer_and_a_revocation_end_nothing(world):
    world.do(change(sealed={"DB": b"password"}, network=(443,)))
    kept, _ = deploy(world, ALL), deploy(world, ALL)
    workers = serving(world).workers
    world.do(TO_BOB, ROOT)
    departure = of_revocation(world.machine, "alice")
    assert (departure.keeps, departure.ends) == (["m version 2"], [])
    world.do(RemoveSecret("TOKEN"))
    for _ in ("revokes", "releases"):
        world.do(c.RevokeUser("alice"), ROOT)
    assert (serving(world).workers, of_name(world)) == (workers, [b"password"])
    assert public_owners(world.machine, "m") == ("alice", "bob")
    assert ("network.grant", "bob") in {(one.action, one.name) for one in world.machine.audit.records()}
    world.do(c.Rollback("m", kept, (N1,)), BOB)
    assert (set_up(world, kept), given(world, kept)) == ("deployed", [b"file", b"of alice"])
    world.do(change(sealed={"TOKEN": b"new token", "A": b"new a"}), BOB)
    assert given(world, kept) == [b"file", b"new token", b"new a"]


def test_a_revoked_co_owners_version_serves_on_with_the_ports_of_the_owner(world):
    deploy(world, NO_ACCESS, BOB)
    world.do(Share(MODEL, "bob", "alice"), BOB)
    earlier, version = deploy(world, ALL), deploy(world, ALL)
    assert of_revocation(world.machine, "alice").ends
    world.do(c.GrantPorts("bob", (5432,)), ROOT)
    assert not of_revocation(world.machine, "alice").ends
    world.do(c.RevokeUser("alice"), ROOT)
    assert (serving(world).state, given(world, version)) == ("deployed", [b"file", b"of alice"])
    assert refused(world, c.Rollback("m", earlier, (N1,)), BOB) is Conflict
    world.do(c.GrantPorts("bob", (), remove=True), ROOT)
    assert serving(world).state == "failed"


def test_an_admin_does_not_take_over_a_users_variables_unawares(world):
    world.do(change(env={"API_URL": "elsewhere"}))
    deploy(world, NO_ACCESS)
    world.do(SetSecret("TOKEN", b"of root"), ROOT)
    for gift in (Share(MODEL, "alice", "bob"), Transfer(MODEL, "alice", ROOT.name)):
        world.do(gift)
        for access in (TOKEN, Access(ports=(80,))):
            with pytest.raises(Conflict):
                deploy(world, access, ROOT)
    deploy(world, TOKEN, ROOT, keep_owner=True)


def test_only_an_admin_gives_the_owner_the_secrets_of_a_former_deployer(world):
    deploy(world)
    world.do(TO_BOB)
    rotation, move = change(sealed={"TOKEN": b"new"}), Transfer((("access", "m"),), "alice", "bob")
    assert not world.do(move).changed
    world.do(c.RevokeUser("alice"), ROOT)
    assert refused(world, rotation, BOB) is PermissionDenied
    world.do(move, ROOT)
    world.do(rotation, BOB)
    assert given(world, 1) == [b"new"]


def test_a_recovery_keeps_the_secrets_of_settings(world):
    world.do(change(sealed={"DB": b"password"}))
    deploy(world, NO_ACCESS)
    founding = Founding("new", bytes(32), (), (), tuple(reserved_owners(world.machine)))
    refound(world.machine, founding, world.now_ms, jobs_go_on=True)
    assert (serving(world).denied, of_name(world)) == ("", [b"password"])


def test_a_transfer_after_the_revocation_revives_an_app(world):
    world.do(change(sealed={"DB": b"password"}, network=(443,)))
    version = deploy(world, NO_ACCESS)
    world.do(c.RevokeUser("alice"), ROOT)
    assert set_up(world, version) == "failed"
    world.do(TO_BOB, ROOT)
    assert (set_up(world, version), of_name(world)) == ("deployed", [b"password"])


def test_the_next_user_of_a_released_name_gets_no_secret(world):
    world.do(change(sealed={"DB": b"password"}))
    version = deploy(world, TOKEN)
    world.do(TO_BOB, ROOT)
    for _ in ("revokes", "releases"):
        world.do(c.RevokeUser("bob"), ROOT)
    world.do(c.AddUser(user("bob", i=70), "t-user"), SYSTEM)
    assert (set_up(world, version), given(world, version), of_name(world)) == ("failed", [], [])


def test_a_gift_gets_no_public_address_until_its_recipient_deploys(world):
    deploy(world, NO_ACCESS)
    world.do(Share(MODEL, "alice", "cara"))
    world.do(TO_BOB)
    deploy(world, NO_ACCESS, BOB, ready=False)
    deploy(world, NO_ACCESS, CARA)
    assert public_owners(world.machine, "m") == ()
    deploy(world, NO_ACCESS, BOB)
    deploy(world, NO_ACCESS, CARA)
    assert public_owners(world.machine, "m") == ("bob",)


def test_a_hand_over_has_its_released_effect_until_the_upgrade():
    world = World()
    world.do(c.RaiseVersion(8), ROOT)
    deploy(team(world), ALL)
    assert refused(world, change(workers=2)) is Conflict
    world.do(TO_BOB, ROOT)
    assert of_revocation(world.machine, "alice").ends
    world.do(c.RevokeUser("alice"), ROOT)
    assert (serving(world).denied, world.machine.roster.user("bob").ports) == (trust.REVOKED, ())


def random_command(rng):
    one, other = rng.sample(["alice", "bob", "cara"], 2)
    return rng.choice(
        [
            change(sealed={rng.choice(["TOKEN", "A"]): rng.randbytes(4)}),
            change(network=(443,), env={"B": one}),
            change(rng.choice(["secret", "network", "env"])),
            Transfer(MODEL, one, other),
            Transfer(MODEL, rng.choice([other, ROOT.name]), one),
            Transfer((("access", "m"),), one, other),
            Share(MODEL, one, other),
            SetSecret("TOKEN", rng.randbytes(4)),
            c.GrantPorts(one, (443, 5432), remove=rng.random() < 0.3),
            c.Rollback("m", 0, (N1,)),
            rng.choice([c.RevokeUser(one), c.Undeploy("m"), RemoveSecret("TOKEN")]),
        ]
    )


@pytest.mark.parametrize("seed", seeds(10))
@pytest.mark.slow
def test_in_any_order_a_version_runs_only_with_its_rights_and_no_copy_is_left(world, seed):
    rng, machine = random.Random(seed), world.machine
    for _ in range(150):
        actor = rng.choice([one for one in (ALICE, BOB, CARA, ROOT) if trust.is_user(machine, one.name)])
        with suppress(IdunnoError):
            if rng.random() < 0.2:
                deploy(world, rng.choice([NO_ACCESS, TOKEN, ALL]), actor)
        index, before, command = machine.index, machine.digest(), random_command(rng)
        ends = of_revocation(machine, command.name).ends if isinstance(command, c.RevokeUser) else None
        running = [one.version for one in machine.versions_in_use("m") if not one.denied]
        if world.apply(command, actor).error is not None:
            machine.index = index
            assert machine.digest() == before, command
        elif ends is not None:
            assert len(ends) == sum(bool(machine.registry.version("m", one).denied) for one in running)
        for version in machine.registry.versions("m"):
            if not version.denied:
                assert not trust.ungranted(machine, version.owner, machine.configs.of("m").network)
                assert len(of_name(world)) == len(machine.configs.of("m").secrets)
                assert len(given(world, version.version)) >= len(version.access.secret_names)
    assert machine_from(snapshot_of(machine)).digest() == machine.digest()
    world.apply(c.Undeploy("m"), ROOT)
    assert not any(one.sealed_for or one.is_env_file for one in machine.secrets.records())
