"""The table of docs/concepts/roles.md, row by row: every command, every role, one's own and
somebody else's."""

from __future__ import annotations

from pathlib import Path

import pytest

from idunno.base.errors import Conflict, PermissionDenied
from idunno.base.ids import NodeId
from idunno.coordinator import api, messages
from idunno.coordinator.state_machine import permissions
from idunno.coordinator.state_machine.reading import may_read
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.wire.calls import Actor, Method, Role
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    BOB,
    N1,
    N2,
    READER,
    SYSTEM,
    World,
    block,
    done,
    token,
)
from tests.unit.coordinator.state_machine.every_command import COMMANDS, alices_world, tag

PAGE = Path(__file__).parents[4] / "docs" / "concepts" / "roles.md"

METHODS = {method.name: method for method in (vars(api) | vars(messages)).values() if isinstance(method, Method)}


def allowed(command: c.Command, actor: Actor, world: World | None = None) -> bool:
    world = world or alices_world()
    try:
        permissions.check(command, actor, world.machine)
    except PermissionDenied:
        return False
    except Conflict:
        return isinstance(command, c.Genesis)
    return not isinstance(world.apply(command, actor).error, PermissionDenied)


def rows(head: str = "command") -> list[list[str]]:
    """The table whose first column has that title, with one row for each name in that column."""
    text = PAGE.read_text()
    table = text[text.index(f"| {head} |") :].split("\n\n")[0]
    lines = [line for line in table.splitlines() if "---" not in line]
    grouped = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    return [[name, *cells] for names, *cells in grouped for name in names.split(", ")]


def test_the_page_has_a_row_and_the_code_a_rule_for_every_command() -> None:
    known = [tag(command) for command in COMMANDS]
    assert sorted(row[0] for row in rows()[1:]) == sorted(known)
    assert [kind.__struct_config__.tag for kind in permissions.RULES] == known
    assert set(permissions.RULES) == set(c.Command.__args__)


@pytest.mark.parametrize("row", rows()[1:], ids=lambda row: row[0])
def test_row(row: list[str]) -> None:
    command = next(command for command in COMMANDS if tag(command) == row[0])
    assert rows()[0] == ["command", "reader", "user", "admin", "node"]
    for cell, owner, stranger in zip(
        row[1:],
        (Actor("alice", Role.READER), ALICE, ADMIN, SYSTEM),
        (READER, BOB, Actor("other", Role.ADMIN), Actor(N2, Role.NODE)),
        strict=True,
    ):
        expected = {
            "no": (False, False),
            "own keys": (False, False),  # those of these commands are of neither
            "own": (True, False),
            "owner": (True, False),
            "yes": (True, True),
            "itself": (True, False),
            "first entry": (True, True),
        }[cell]
        assert (allowed(command, owner), allowed(command, stranger)) == expected, f"{row[0]}: {cell}"
        if cell == "own":
            assert allowed(command, stranger, World()), f"{row[0]}: what nobody owns is free"


@pytest.mark.parametrize("command", COMMANDS, ids=tag)
def test_apply_enforces_it_too(command: c.Command) -> None:
    world = alices_world()
    before = world.machine.digest()
    nobody = world.apply(command, Actor("", Role.ANYONE))
    assert isinstance(nobody.error, PermissionDenied)
    assert nobody.effects == ()
    world.machine.index -= 1  # type: ignore[assignment]
    assert world.machine.digest() == before


def test_refusals_name_whose_it_is() -> None:
    world = alices_world()
    cases: list[tuple[c.Command, str]] = [
        (c.BeginPut("p", "file"), "file belongs to alice; choose another name, or ask alice or an admin"),
        (c.DeleteFile("file"), "file belongs to alice"),
        (c.CommitPut("open", "other", 10, (block("x"),)), "put open belongs to alice"),
        (c.Undeploy("digits"), "model digits belongs to alice"),
        (c.CancelJob("job1"), "job job1 belongs to alice"),
        (c.AddToken(token("t", "user")), "add token takes the role admin; bob is a user"),
    ]
    for command, text in cases:
        with pytest.raises(PermissionDenied, match=text):
            world.do(command, BOB)


def test_a_file_that_changed_hands_while_a_put_was_open_is_not_overwritten() -> None:
    world = World()
    world.do(c.BeginPut("p1", "new"), ALICE)
    world.put("new", actor=BOB)
    with pytest.raises(PermissionDenied, match="new belongs to bob"):
        world.do(c.CommitPut("p1", "new", 10, (block("x"),)), ALICE)


def test_a_retry_of_what_was_done_is_answered_whoever_owns_the_file_now() -> None:
    world = World()
    world.put("a", put="p1")
    world.put("a", actor=ADMIN)
    assert world.do(c.BeginPut("p1", "a"), ALICE).committed.version == 1
    with pytest.raises(PermissionDenied, match="a belongs to root"):
        world.do(c.BeginPut("p2", "a"), ALICE)


@pytest.mark.parametrize(
    "name", [".idunno", ".idunno/x", ".idunno/jobs/j/output/000000.jsonl", ".idunno/jobs/j/input/x", ".idunno/models/m"]
)
def test_system_names_are_for_nodes(name: str) -> None:
    world = World()
    for actor in (ALICE, ADMIN):
        for command in (c.BeginPut("p1", name), c.DeleteFile(name)):
            with pytest.raises(PermissionDenied, match="reserved for the system"):
                world.do(command, actor)
    world.do(c.BeginPut("p1", name), SYSTEM)


def test_a_jobs_input_is_its_clients_until_it_is_submitted() -> None:
    world = World()
    world.deployed()
    name = ".idunno/jobs/job1/input"
    world.put(name)
    with pytest.raises(PermissionDenied, match="belongs to alice"):
        world.do(c.BeginPut("p", name), BOB)
    world.put(name)
    world.submit()
    for command in (c.BeginPut("p", name), c.DeleteFile(name)):
        with pytest.raises(Conflict, match="job1 was submitted"):
            world.do(command)


def test_a_models_files_are_its_owners() -> None:
    world = World()
    world.deployed()
    world.put(".idunno/models/digits/d2/m.onnx")
    world.put(".idunno/models/fresh/d1/a/m.onnx", actor=BOB)
    with pytest.raises(PermissionDenied, match="model digits belongs to alice"):
        world.put(".idunno/models/digits/d3/m.onnx", actor=BOB)


def test_outputs_are_for_nodes_to_write() -> None:
    world = alices_world()
    with pytest.raises(PermissionDenied):
        world.do(c.BeginPut("p", output_name("job1", 0)))
    world.do(c.BeginPut("p", output_name("job1", 0), node=N2), Actor(NodeId(N2), Role.NODE))


def test_the_files_of_a_job_are_its_clients_to_read_and_to_use() -> None:
    world = alices_world()
    world.do(done("job1", 0, 4), SYSTEM)
    machine = world.machine
    for job, name in (("mine", ".idunno/jobs/job1/input"), ("mine-2", output_name("job1", 0))):
        may = {actor.name: may_read(name, actor, machine) for actor in (ALICE, BOB, READER, ADMIN, SYSTEM)}
        assert may == {"alice": True, "bob": False, "rita": False, "root": True, N1: True}
        size, blocks = machine.namespace.latest(name).size, machine.namespace.latest(name).blocks
        commands: list[c.Command] = [
            c.SubmitJob(job, "digits", name, 1, "lines"),
            c.Deploy("mine", "onnx", (ModelFile("m.onnx", name, 1, size, blocks),), 0, 0, 1_000, 0, 0, ()),
        ]
        for command in commands:
            with pytest.raises(PermissionDenied):
                world.do(command, BOB)
            world.do(command, ALICE)
        world.do(c.Undeploy("mine"), ALICE)
        world.do(c.CancelJob(job), ALICE)
        world.do(c.ForgetJob(job), ALICE)


def test_an_old_log_applies_as_it_did_but_no_leader_proposes_such_a_read() -> None:
    world = World()
    world.deployed()
    command = c.SubmitJob("job1", "digits", "file", world.put("file"), "lines")
    with pytest.raises(PermissionDenied):
        permissions.check_proposal(command, BOB, world.machine)
    assert world.do(command, BOB).changed


def test_nobody_takes_a_jobs_id_with_the_input_in_it() -> None:
    world = World()
    world.deployed()
    world.put(".idunno/jobs/job1/input")
    world.put("bobs", actor=BOB)
    with pytest.raises(PermissionDenied, match="the input of job job1 belongs to alice"):
        world.do(c.SubmitJob("job1", "digits", "bobs", 1, "lines"), BOB)
    world.submit("job1")


@pytest.mark.parametrize("row", rows("call")[1:], ids=lambda row: row[0])
def test_a_call_for_admins_is_for_those_that_its_row_names(row: list[str]) -> None:
    name, *allowed = row
    actors = [READER, BOB, ADMIN, SYSTEM]
    assert ["yes" if actor.may(METHODS[name].access) else "no" for actor in actors] == allowed


def test_every_call_for_admins_has_a_row() -> None:
    for_admins = [name for name, method in METHODS.items() if method.access is Role.ADMIN]
    assert [row[0] for row in rows("call")[1:] if row[2] == "no"] == for_admins
