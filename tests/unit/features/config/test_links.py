"""Links as people type them, whose deployments they call, and the advice on them."""

import pytest

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.coordinator.links import linked_from, why_closed
from idunno.coordinator.owners import reserved_owners
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.team_commands import Share, Transfer
from idunno.features.refusals.api import VersionReport
from idunno.features.refusals.core import is_followed, with_connections
from idunno.features.trial import cli as trial
from idunno.ipc.masking import Mask
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, changed
from idunno.models.hosted.link_advice import Advice, Caller, for_ports
from idunno.models.hosted.links import links_setting
from idunno.node.services.attention import closed_links
from idunno.planner.advice.attempts import Attempt
from idunno.planner.advice.whole_command import completed
from idunno.planner.runs.options import ProjectOptions
from idunno.worker.core.reports import finding_of
from tests.support.state_machine import ALICE, BOB, SYSTEM, World, machine_from, snapshot_of, user
from tests.unit.features.config.support import TO_BOB, change, refused, team
from tests.unit.features.secrets.versions import MODEL, ROOT, deploy

LINK = change(model="page", links={"m": "m:8000"})


@pytest.fixture
def world():
    return team(World.newest())


def opens(world, actor):
    """Whether page calls the m that this user deploys. It is then undeployed."""
    deploy(world, NO_ACCESS, actor)
    why = why_closed(machine_from(snapshot_of(world.machine)), "page", "m")
    world.do(c.Undeploy("m"), ROOT)
    return not why


def test_a_host_name_is_in_lower_case_and_a_link_is_unset_as_it_was_typed():
    links = links_setting(["My_Api:80", "Backend=api:8000"])
    assert links == {"my_api": "My_Api:80", "backend": "api:8000"}
    assert not changed(ModelConfig(links=links), NO_CONFIG, ["link.My_Api", "link.Backend=api:8000"])


@pytest.mark.parametrize(
    "text",
    [
        "api",
        "8000",
        "",
        "api:0",
        "api:70000",
        "http://api:8000/x",
        "localhost:8000",
        "localhost=api:8000",
        "a b=api:8000",
        "10.0.0.1=api:8000",
        "container=api:8000",
        "backend:8000=api",
        "http://backend=api",
        "10.0.0.5:8000",
        "host.docker.internal:8000",
    ],
)
def test_a_wrong_link_is_refused_with_a_right_one(text):
    with pytest.raises(InvalidArgument, match=r" (backend=)?api:8000"):
        changed(NO_CONFIG, ModelConfig(links=links_setting([text])))


def test_a_stranger_gets_no_calls_until_the_link_is_set_again(world):
    world.do(LINK)
    assert [opens(world, one) for one in (BOB, BOB, ALICE, BOB, ALICE)] == [False, False, True, False, True]
    deploy(world, NO_ACCESS, BOB)
    world.do(Transfer(MODEL, "bob", "alice"), BOB)
    world.do(change(model="page", env={"A": "1"}))
    assert "`idunno config page --link m:8000`" in why_closed(world.machine, "page", "m")
    world.do(LINK)
    assert not why_closed(world.machine, "page", "m")


def test_an_open_link_is_a_use_of_its_target_and_any_other_a_problem(world):
    def state():
        return linked_from(world.machine, "m"), [(one.kind, one.model) for one in closed_links(world.machine)]

    used, broken = (["page"], []), ([], [("link", "page")])
    world.do(LINK)
    assert state() == broken
    deploy(world, NO_ACCESS, ALICE)
    assert state() == used
    world.do(c.Undeploy("m"), ROOT)
    assert state() == broken
    deploy(world, NO_ACCESS, BOB)
    assert state() == broken


def test_a_link_follows_a_transfer_but_not_a_released_user_name(world):
    deploy(world, NO_ACCESS)
    for command in (LINK, TO_BOB):
        world.do(command)
    assert [opens(world, BOB), opens(world, BOB)] == [True, True]
    for _ in range(2):
        world.do(c.RevokeUser("bob"), ROOT)
    world.do(c.AddUser(user("bob", i=70), "t-user"), SYSTEM)
    assert not opens(world, BOB)


@pytest.mark.parametrize(("claimant", "is_open"), [(ROOT, True), (BOB, False)])
def test_a_deploy_under_a_shared_claim_opens_the_link_only_if_an_admin_has_claimed(world, claimant, is_open):
    world.do(LINK)
    world.do(change(keep_logs=True), claimant)
    world.do(Share(MODEL, claimant.name, "alice"), claimant)
    assert opens(world, ALICE) == is_open


def test_a_user_neither_publishes_anothers_deployment_nor_redirects_anothers_secrets(world):
    deploy(world)
    world.do(change(model="page", keep_logs=True), BOB)
    world.do(change(model="page", hosts=("page.test",), public=True), ROOT)
    assert refused(world, LINK, BOB) is PermissionDenied
    world.do(Share(MODEL, "alice", "bob"))
    world.do(LINK, BOB)
    assert refused(world, change(links={"api": "page:80"}), BOB) is PermissionDenied


@pytest.mark.parametrize(
    ("host", "port", "link", "grants"),
    [
        ("api", 5000, "api:5000", False),
        ("localhost", 8000, "TARGET:8000", False),
        ("127.0.0.1", 5000, "TARGET:5000", True),
        ("hidden", 80, "HOST=TARGET:80", False),
        ("store", 5432, "", True),
        ("example.test", 80, "", True),
    ],
)
def test_advice_names_the_link_and_no_port_that_a_node_refuses(host, port, link, grants):
    advice = Caller("page", secrets=["http://u:p@hidden/"]).advice(host, port, for_ports(port))
    refusal = finding_of(advice, Mask())
    assert (f"`idunno config page --link {link}" in refusal.text) == bool(link)
    assert bool(refusal.remedy.ports) == grants
    assert "hidden" not in repr(refusal)
    assert not is_followed(refusal, ModelConfig(network=(1,)))
    assert is_followed(refusal, ModelConfig(network=(port,))) or not grants
    assert is_followed(refusal, ModelConfig(links={"api": f"api:{port}"})) == bool(link)


def test_after_a_recovery_no_stranger_logs_in_as_the_owner_of_a_target(world):
    deploy(world, NO_ACCESS, BOB)
    for command in (LINK, c.Undeploy("m")):
        world.do(command, ROOT)
        assert "bob" in [one.name for one in reserved_owners(world.machine)]


@pytest.mark.parametrize(
    ("target", "links", "settings"),
    [("api", {}, ["  idunno config page --link api:8000"]), ("", {}, []), ("api", {"m": "m:8000"}, [])],
)
def test_the_command_for_a_container_comes_after_the_link_that_it_lacks(target, links, settings):
    advice = Caller("page", likely_target=target).advice("localhost", 8000, Advice())
    options = ProjectOptions(model="page", path=".", container=True, config=ModelConfig(links=links))
    found = [finding_of(advice, Mask())]
    report = with_connections(VersionReport(1, findings=found, causes=found), options.config)
    assert completed(Attempt(options, findings=report.findings + report.causes)).lines()[:-1] == settings


def test_a_trial_is_not_told_to_link_itself():
    advice = trial._as_try(Caller(trial.NAME).advice("api", 8000, Advice(), in_container=True).text)
    assert "a trial has no links, and run `idunno config NAME --link api:8000`" in advice
