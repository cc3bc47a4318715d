"""Every remote call of a user or reader, with every role, against one user's private things."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import itertools
import os
from pathlib import Path

import msgspec
import msgspec.inspect
import pytest

import idunno
from idunno.base.errors import IdunnoError, PermissionDenied
from idunno.client.api import connect_async
from idunno.node.privacy import rules
from idunno.wire.calls import Method, Role
from tests.cluster.harness import Cluster
from tests.cluster.users import log_in

pytestmark = pytest.mark.cluster

MARK = "made_up_private_text"
MODEL = f"""
print("{MARK}", flush=True)
def predict(batch: list[dict]):
    return [row["name"].upper().lower() if row["name"] != "bad" else int("{MARK}") for row in batch]
"""
FICKLE = f"def predict(batch: list[dict]):\n    raise ValueError(batch[0]['name'].replace('x', '{MARK}'))"
BROKEN = f"raise RuntimeError('{MARK}')\ndef predict(batch: list[dict]): ..."


def open_methods():
    """Those that a user may call, by name."""
    root = Path(idunno.__file__).parents[1]
    files = (path for path in root.glob("idunno/**/*.py") if b"Method(" in path.read_bytes())
    modules = (importlib.import_module(".".join(path.relative_to(root).with_suffix("").parts)) for path in files)
    found = (one for module in modules for one in vars(module).values() if isinstance(one, Method))
    return {one.name: one for one in found if one.access in (Role.READER, Role.USER)}


def folder_with(folder, **files):
    folder.mkdir()
    for name, text in files.items():
        (folder / name.replace("_", ".")).write_text(text)
    return folder


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    folder = tmp_path_factory.mktemp("privacy")
    with Cluster(1) as cluster, contextlib.ExitStack() as logins:
        for name, options in {"ada": (), "bob": (), "cy": (), "rea": ("--role", "reader")}.items():
            setattr(cluster, name, logins.enter_context(log_in(cluster, name, *options)))
        ada = cluster.ada
        example = {"model_toml": 'example = "example.csv"', "example_csv": f"name\n{MARK}\n"}
        ada.deploy("shop", folder_with(folder / "shop", model_py=MODEL, **example), env={"URL": MARK})
        with pytest.raises(idunno.ModelFailed, match=MARK):
            ada.deploy("broken", folder_with(folder / "broken", model_py=BROKEN))
        files = folder_with(folder / "pay", small_csv=f"name\n{MARK}\nbad\n", large_csv="name\n" + f"{MARK}\n" * 1000)
        for file in files.iterdir():
            ada.put(file, f"pay/{file.name}")
        cluster.job = ada.infer("shop", files / "small.csv", max_errors=1).wait().job
        cluster.dataset = ada.infer("shop", "sdfs:pay/", output="sdfs:scores/", max_errors=1).wait().job
        ada.add_schedule("yearly", "shop", "sdfs:pay/", output="sdfs:yearly/", cron="@yearly")
        with pytest.raises(idunno.ModelFailed):
            ada.train("trained", folder / "broken" / "model.py")
        ada.deploy("fickle", folder_with(folder / "fickle", model_py=FICKLE))
        with pytest.raises(idunno.ModelFailed, match=MARK):
            ada.deploy("fickle", folder / "broken")
        cluster.failed = ada.infer("fickle", [{"name": "x"}])
        with pytest.raises(IdunnoError):
            cluster.failed.wait()
        ada.set_application("front", ["broken"])
        ada.share(all_of="ada", user="cy")
        yield cluster


def subjects(team):
    """The values to try for each field of a request."""
    with idunno.connect(str(team.directory)) as admin:
        names = [one.name for one in admin.ls("", system=True)]
        blocks = [block.block for name in names for block in admin.stat(name).blocks]
    models, jobs = ["shop", "broken"], [team.job, team.dataset, team.failed.id]
    return {
        "model": models,
        "job": jobs,
        "what": [*models, *jobs, "n1"],
        "name": [*models, "front", "yearly", *names],
        "block": blocks,
        "length": [100],
        "training": [one.training for one in team.ada.trainings()],
        "pattern": ["made"],
        "all": [False, True],
        "system": [True],
        "columnar": [True],
    }


def blank(kind):
    """A value for a field that a request needs."""
    match kind:
        case msgspec.inspect.StructType():
            return kind.cls(**{one.name: blank(one.type) for one in kind.fields if one.required})
        case msgspec.inspect.UnionType():
            return blank(kind.types[0])
    plain = {"Str": "x", "Int": 0, "Float": 0.0, "Bool": False, "Bytes": b"", "Dict": {}, "None": None}
    return plain.get(type(kind).__name__.removesuffix("Type"), ())


def requests(method, values):
    fields = [name for name in method.request.__struct_fields__ if name in values]
    empty = blank(msgspec.inspect.type_info(method.request))
    for chosen in itertools.product(*(values[name] for name in fields)):
        yield msgspec.structs.replace(empty, **dict(zip(fields, chosen, strict=True)))


async def all_that_comes(cluster, method, request):
    heard = bytearray()
    try:
        async with cluster.session.open(
            method, request, timeout_s=0.5 if method.name.endswith("watch") else 20
        ) as stream:
            await stream.end()
            while (item := await stream.receive()) is not None:
                heard += item.note + item.body
            heard += msgspec.msgpack.encode(await stream.response())
    except IdunnoError as error:
        heard += str(error).encode()
    return heard


def telling_calls(team, user, methods, monkeypatch):
    """The names of those that give this user any of ada's private text."""
    values = subjects(team)
    monkeypatch.setenv("IDUNNO_HOME", str(team.directory / f"home-{user}"))

    async def ask():
        async with await connect_async(f"127.0.0.1:{team.port}") as cluster:
            return {
                method.name
                for method in methods
                for request in requests(method, values)
                if MARK.encode() in await all_that_comes(cluster, method, request)
            }

    return asyncio.run(ask())


def test_each_call_has_exactly_one_rule():
    assert sorted([*rules.NAMES_AND_STATES, *rules.CHECKED_BY_HANDLER, *rules.RULES]) == sorted(open_methods())


def test_a_co_owner_gets_the_details(team, monkeypatch):
    reads = [method for method in open_methods().values() if not method.changes]
    assert telling_calls(team, "cy", reads, monkeypatch) >= {
        *("block.read", "file.stat", "config.get", "model.get", "model.ls", "model.logs"),
        *("stats.explain", "cluster.status", "application.ls", "job.pipeline"),
    }


@pytest.mark.parametrize("user", ["bob", "rea"])
def test_no_call_tells_others_anything_private(team, user, monkeypatch):
    assert telling_calls(team, user, open_methods().values(), monkeypatch) == set()
    assert {one.model for one in team.ada.models()} == {"shop", "broken", "fickle"}


def test_others_see_names_and_states_and_call_a_model(team, monkeypatch):
    bob = team.bob
    assert {(one.model, one.state) for one in bob.models()} >= {("shop", "deployed"), ("broken", "failed")}
    assert [one.name for one in bob.ls("pay/")] == ["pay/large.csv", "pay/small.csv"]
    assert bob.predict("shop", [{"name": "x"}]).outputs == ["x"]
    assert [one["output"] for one in bob.infer("shop", [{"name": "y"}]).results()] == ["y"]
    monkeypatch.setattr(team, "home", team.directory / "home-bob")
    assert MARK not in team.run("--cluster", f"127.0.0.1:{team.port}", "models", "shop").stdout


def test_a_shared_prefix_opens_its_files_and_no_others(team, tmp_path):
    ada, bob = team.ada, team.bob
    (table := tmp_path / "table.csv").write_text("name\n" + "".join(f"{os.urandom(8).hex()}\n" for _ in range(500)))
    ada.put(table, "team/in/table.csv")
    for user in ("bob", "rea"):
        assert ada.share("team/", user=user).prefixes == ["team/"]
    assert idunno.Ownership("file", "team/", "ada", ["bob", "cy", "rea"]) in bob.owners()

    team.rea.get("team/in/table.csv", tmp_path / "copy")
    assert (tmp_path / "copy").read_text() == table.read_text()
    assert bob.infer("shop", "sdfs:team/in/", output="sdfs:bobs/").wait().done == 500
    with pytest.raises(IdunnoError, match=r"pay/.* belongs to ada"):
        bob.infer("shop", "sdfs:pay/", output="sdfs:stolen/", include=["large.csv"]).wait()
    bob.put(table, "team/in/table.csv")
    assert ada.stat("team/in/table.csv").owner == "ada"

    ada.unshare("team/", user="bob")
    with pytest.raises(PermissionDenied):
        bob.stat("team/in/table.csv")


def test_a_failed_deploy_does_not_hide_why_a_callers_own_job_has_failed(team):
    job = team.bob.infer("fickle", [{"name": "bobs own row"}])
    with pytest.raises(IdunnoError, match="bobs own row"):
        job.wait()
    assert "can see why" not in team.bob.explain(job.id).waits_for


def test_a_co_owner_of_all_finds_and_forgets_jobs(team):
    job = team.ada.infer("shop", [{"name": "x"}]).wait().job
    assert job in [one.job for one in team.cy.jobs(all=True)]
    assert team.cy.explain(job[:8]).what
    with pytest.raises(PermissionDenied):
        team.bob.forget(job)
    team.cy.forget(job)


def test_a_schedule_is_not_accepted_by_a_user_who_cannot_read_its_input(team):
    team.ada.share(schedule="yearly", user="bob")
    with pytest.raises(PermissionDenied, match="owner share pay/ --with bob"):
        team.bob.accept_schedule("yearly")
    team.ada.unshare(schedule="yearly", user="bob")


def test_a_name_changes_hands_without_its_signatures(team, tmp_path):
    team.ada.deploy("passing", folder_with(tmp_path / "passing", model_py=MODEL))
    with idunno.connect(str(team.directory)) as admin:
        assert admin.ls(".idunno/contracts/passing/")
        team.ada.undeploy("passing")
        assert not admin.ls(".idunno/contracts/passing/")
    team.bob.deploy("passing", tmp_path / "passing")
    assert team.ada.predict("passing", [{"name": "x"}]).outputs == ["x"]


def test_co_owners_get_the_trainings_of_their_model_but_not_of_a_former_owner(team, tmp_path):
    script = folder_with(tmp_path / "script", train_py=BROKEN) / "train.py"
    team.bob.deploy("trained", folder_with(tmp_path / "model", model_py=MODEL))
    assert team.bob.trainings() == []
    team.bob.share("trained", user="cy")
    with pytest.raises(idunno.ModelFailed):
        team.cy.train("trained", script)
    assert [(one.owner, MARK in one.reason) for one in team.bob.trainings()] == [("cy", True)]


def test_a_leavers_schedule_runs_on_with_her_files(team, tmp_path):
    (table := tmp_path / "table.csv").write_text("name\nx\n")
    with log_in(team, "dee") as dee, idunno.connect(str(team.directory)) as admin:
        dee.put(table, "dees/table.csv")
        dee.add_schedule("dees", "shop", "sdfs:dees/", output="sdfs:dees-out/", cron="@yearly")
        dee.wait(dee.run_schedule("dees"))
        assert admin.transfer(all_of="dee", to="bob").warnings == []
    assert team.bob.wait(team.bob.run_schedule("dees")).state == "success"
