"""Locations and schedules in commands and in the cluster file, against fake nodes."""

from __future__ import annotations

from unittest.mock import AsyncMock

import msgspec
import pytest
from msgspec.structs import asdict, replace

from idunno.base.errors import Incompatible
from idunno.client.connection.base import Base
from idunno.client.declarations import cluster_file
from idunno.client.jobs.targets import JobTarget
from idunno.features.locations import api as locations
from idunno.features.schedules import api as schedules
from idunno.features.schedules.service.records import Settings
from idunno.jobs.datasets.pieces import options_of
from idunno.wire.calls import Empty
from tests.support.fake_cluster import model
from tests.unit.cli.support import serve

FILE = """
[locations."s3://lake"]
write = "s3://lake/out"
users = ["bob", "ada"]

[schedules.nightly]
model = "digits"
input = "s3://lake/in/"
output = "s3://lake/out/"
keep = ["id"]
delete = false
schema = {b = "bool", a = "string[]"}
params_json = '{"top": null}'
cron = "0 2 * * *"
timezone = "Europe/Berlin"
"""
OF_0_8_0 = b"""{"version":0,"spec":{"name":"old","dataset":{"model":"digits","input":"sdfs:in/","output":"sdfs:out/",
"keep":["id"]},"cron":"@daily","time_zone":"UTC"},"owner":"alice","runs_as":"alice","model_owners":["alice"],
"cluster":"c","created_ms":1,"after_ms":1,"paused":false,"earlier_writers":[]}"""


@pytest.fixture
def stored(idunno, monkeypatch):
    """The fake cluster's schedules, by name."""
    by_url, by_name = {}, {}

    def add_location(world, call):
        by_url[call.request.location.url] = call.request.location
        return locations.LocationCheck(url=call.request.location.url, nodes=["n1"])

    def add_schedule(world, call):
        spec = call.request.spec
        by_name[spec.name] = schedules.ScheduleInfo(**asdict(spec), owner="alice", state="idle")
        return by_name[spec.name]

    def list_schedules(world, call):
        own = [name for name, info in by_name.items() if info.owner == "alice"]
        return schedules.ScheduleList(list(by_name.values()), own)

    serve(
        monkeypatch,
        (locations.ADD_LOCATION, add_location),
        (locations.LOCATIONS, lambda world, call: locations.LocationList(list(by_url.values()), list(by_url))),
        (locations.REMOVE_LOCATION, lambda world, call: by_url.pop(call.request.url) and Empty()),
        (schedules.ADD_SCHEDULE, add_schedule),
        (schedules.SCHEDULES, list_schedules),
        (schedules.REMOVE_SCHEDULE, lambda world, call: by_name.pop(call.request.name) and Empty()),
    )
    monkeypatch.setattr(Base, "_check_upgraded", AsyncMock())
    idunno.fake.world.models["digits"] = model("digits")
    return by_name


@pytest.fixture
def apply(idunno, stored, tmp_path):
    def changes(text, *options):
        (tmp_path / "cluster.toml").write_text(text)
        outcome = idunno("apply", str(tmp_path / "cluster.toml"), "--json", "--yes", *options)
        if outcome.status:
            return outcome.error
        return [f"{change['action']} {change['kind']}" for change in outcome.json["changes"]]

    return changes


def test_apply_is_idempotent_and_export_gives_the_same(idunno, apply):
    assert apply(FILE) == ["add location", "add schedule"]
    assert apply(FILE) == []
    idunno.fake.world.models.clear()
    assert cluster_file.read(idunno.ok("export").out.encode()) == cluster_file.read(FILE.encode())


def test_commands_declare_the_same_as_the_file(idunno, apply):
    idunno.ok("location", "add", "s3://lake/", "--write", "s3://lake/out/", "--user", "ada", "--user", "bob")
    line = "schedule add nightly digits s3://lake/in/ -o s3://lake/out/ --keep id --no-delete --param top=null"
    idunno.ok(*line.split(), "--schema", "a=string[],b=bool", "--cron", "0 2 * * *", "--timezone", "Europe/Berlin")
    assert apply(FILE) == []
    assert "replaced s3://lake/: admins, ada, bob may write" in idunno.ok("location", "add", "s3://lake/").err
    assert apply(FILE) == ["change location"]


def test_a_schedule_of_0_8_0_keeps_its_columns_and_its_deletions(idunno, apply, stored):
    def behaviour():
        run = stored["old"].dataset
        return options_of(run).drop, run.delete and not run.refuses_deletion

    spec = msgspec.json.decode(OF_0_8_0, type=Settings).spec
    stored["old"] = schedules.ScheduleInfo(**asdict(spec), owner="alice", state="idle")
    assert behaviour() == (("id",), True)
    exported = cluster_file.write(cluster_file.ClusterFile(schedules={"old": spec}))
    assert apply(exported) == apply(exported.replace('drop = ["id"]', "").replace("delete = true", "")) == []
    add = "schedule add old digits sdfs:in/ -o sdfs:out/ --keep id --cron @hourly"
    idunno.ok(*add.split())
    assert behaviour() == (("id",), True)
    stored.clear()
    apply(exported)
    assert behaviour() == (("id",), True)
    idunno.ok(*add.split())
    assert behaviour() == ((), False)


@pytest.mark.parametrize(
    ("line", "dropped", "deletes"),
    [
        ("digits sdfs:other/ -o sdfs:out/ --keep id", (), False),
        ("digits sdfs:in/ -o sdfs:other/ --keep id", (), False),
        ("other sdfs:in/ -o sdfs:out/ --keep id", (), False),
        ("digits sdfs:in/ -o sdfs:out/ --keep name", (), True),
        ("digits sdfs:in/ -o sdfs:out/ --keep id --no-delete", ("id",), False),
    ],
)
def test_only_the_same_job_inherits_from_0_8_0_and_each_habit_by_itself(idunno, stored, line, dropped, deletes):
    spec = msgspec.json.decode(OF_0_8_0, type=Settings).spec
    stored["old"] = schedules.ScheduleInfo(**asdict(spec), owner="alice", state="idle")
    for _ in range(2):
        idunno.ok("schedule", "add", "old", *line.split(), "--cron", "@daily")
        run = stored["old"].dataset
        assert (run.dropped, run.delete and not run.refuses_deletion) == (dropped, deletes)


@pytest.mark.parametrize("may_read", [False, True])
def test_keep_before_the_upgrade_needs_drop_only_if_the_model_could_notice(idunno, stored, monkeypatch, may_read):
    async def check_upgraded(self, version, what):
        if version > 11:
            raise Incompatible(what)

    monkeypatch.setattr(Base, "_check_upgraded", check_upgraded)
    monkeypatch.setattr(JobTarget, "reader_signatures", AsyncMock(return_value=[None]))
    monkeypatch.setattr("idunno.jobs.datasets.pieces.may_read", lambda signature, kept: may_read)
    add = "schedule add new digits sdfs:in/ -o sdfs:out/ --keep id --cron @daily"
    if may_read:
        assert "add --drop id" in idunno(*add.split()).error
        add += " --drop id"
    idunno.ok(*add.split())
    assert stored["new"].dataset.dropped == ("id",)


def test_apply_says_that_a_schedule_stays_paused(apply, stored, caplog):
    apply(FILE)
    stored["nightly"] = replace(stored["nightly"], state="paused")
    assert apply(FILE) == []
    assert "nightly stays paused" in caplog.text


def test_pruning_keeps_what_the_schedule_of_another_user_needs(apply, stored):
    apply(FILE)
    assert apply("", "--prune", "--dry-run")[:2] == ["remove schedule", "remove location"]
    stored["nightly"] = replace(stored["nightly"], owner="bob")
    assert apply("", "--prune") == []


@pytest.mark.parametrize(
    ("right", "wrong", "error"),
    [
        ("timezone", "time_zone", "do you mean timezone"),
        ("Berlin", "Atlantis", "Atlantis"),
        ("0 2 *", "0 25 *", "25"),
        ("digits", "absent", "neither deployed nor in the file"),
        ('out/"', 'out"', "final slash"),
        ("null}", "}", "params_json"),
        ('"s3://lake"', '"s3://pond"', "not inside"),
        ("[schedules", '[locations."s3://lake/"]\n[schedules', "twice"),
    ],
)
def test_a_wrong_file_changes_nothing(idunno, apply, right, wrong, error):
    assert error in apply(FILE.replace(right, wrong))
    assert idunno.ok("location", "ls", "--json").json == []
