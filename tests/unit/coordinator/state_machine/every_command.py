# One instance of every command, and a state in which each can be applied.
from __future__ import annotations

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands as d
from idunno.coordinator.state_machine.schema import team_commands as team
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.domains import OrdersRecord, SetDomain, SetOrders, TryDomain
from idunno.coordinator.state_machine.schema.key_commands import NoteKeyUse
from idunno.coordinator.state_machine.schema.records import ModelFile, Receipt
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetOutbox, SetSecret, SetTarget
from idunno.coordinator.state_machine.state.block_checks import small_block
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.domain import Domain
from tests.support.state_machine import (
    N1,
    N2,
    SYSTEM,
    World,
    block,
    done,
    genesis,
    key,
    node,
    timing,
    token,
    user,
)

FILES = (ModelFile("m.onnx", "models/digits", 1, 10, (block("digits"),)),)
COMMANDS: list[c.Command] = [
    genesis(),
    c.AddNode(node(4), "t-node"),
    c.UpdateNode(N1, "h:1", 1, 1, "", ""),
    c.SetPresence(N1, "failed", 0, ""),
    c.RemoveNode(N2),
    c.PauseNode(N1, True),
    c.RenewClusterKey(bytes(32)),
    c.RaiseVersion(5),
    c.SetTimeBack(1),
    c.TakeDigest(),
    c.ConfirmDigest(1, bytes(32)),
    c.AddUser(user("carol"), "t-user"),
    c.RevokeUser("alice"),
    c.GrantPorts("alice", (443,)),
    c.AddToken(token("t1", "user")),
    c.RevokeToken("t-user"),
    c.AddKey(key("k1", "shop"), user("shop")),
    c.BeginPut("p9", "file"),
    c.CommitPut("open", "other", 10, (block("x"),)),
    c.AbortPut("open", ""),
    c.PutSmall("p9", "file", small_block(b"x").block, b"x"),
    c.LinkFile(".idunno/models/digits/private/r2/layer", ".idunno/models/digits/private/r1/layer"),
    c.DeleteFile("file"),
    c.Deploy("digits", "onnx", FILES, 0, 0, 1_000, 0, 0, (N1,)),
    c.Undeploy("digits"),
    c.Rollback("digits", 0, (N1,)),
    c.SetLoaded("digits", False),
    c.SetStopped("digits", True),
    c.Assign("digits", 1, N1, ""),
    c.Unassign("digits", 1, N1, ""),
    c.Reserve("digits", (), (), ""),
    c.ReportWorker("digits", 1, N1),
    c.CountQueries((("digits", timing(3)),)),
    c.SetBatchSize("digits", 5),
    c.Promote("digits", 100),
    c.SetRule("digits", b"rule"),
    c.JudgeRollout("digits", 2, 0, b"evidence", b"report"),
    c.SetReference("digits", 1, b"profile"),
    SetConfig("digits", ModelConfig(workers=2)),
    v.KeepFiles("digits", 1, "process", ""),
    v.OpenVolume("digits", 1, 1),
    v.RecordCopy("digits", 1, 1, v.VolumeCopy(1, 0, 10, ("index",))),
    v.ReportVolume("digits", 1, 1, is_full=True),
    v.AnswerMove("digits", 1, 1, N1),
    v.ReleaseVolume("digits", 1, 1),
    v.AddSecondary("digits", 1, 1, 0, N2),
    v.DropSecondary("digits", 1, 1, 0),
    v.YieldVolume("digits", 1, 1, 0),
    v.PromoteSecondary("digits", 1, 1, 0),
    v.ReportSecondary("digits", 1, 1, 0),
    v.CreateVolume("digits"),
    v.MoveVolume("digits", 1, 1, N1),
    v.RestoreVolume("digits", 1, 1, 1),
    v.ReplaceFiles("digits", 1, 1, 1),
    v.EndReplacement("digits", 1, 1, "r1"),
    v.DeleteCopy("digits", 1),
    v.DeleteVolume("digits"),
    c.Configure("digits", 1, 2, 0, 1_000, 0, 0),
    c.SetApplication(ApplicationRecord("digits", default="0")),
    c.RemoveApplication("digits"),
    c.SubmitJob("job2", "digits", "file", 1, "lines"),
    c.SubmitRequest("job2", "digits", 1, "json", "digest"),
    c.PlanJob("job1", 1, 1),
    c.CutJob("job1", 0, 0, 1),
    done("job1", 0, 4),
    c.FailAttempt("job1", 0, N1, 0, ""),
    d.SubmitDataset("job2", "digits", "sdfs:out/", b"{}"),
    d.PlanDataset("job1", N1, "plan", 1),
    d.CompleteSplit("job1", N1, 0, Receipt("v1", 4), 1, 4, timing(4)),
    d.CommitDataset("job1", N1, 0, b"{}"),
    c.CancelJob("job1"),
    c.ForgetJob("job1"),
    RetainJobs(1_000),
    RetainJob("job1", 1_000),
    c.ExpireJob("job1", 9, 10**12),
    c.SetRetention("f", 3),
    c.Expire("file", (1,)),
    c.RestoreTrash("gone"),
    c.Purge((1,)),
    c.RemoveOrphan(".idunno/jobs/job9/input", 1),
    team.Transfer((("model", "digits"),), "alice", "root@local"),
    team.Share((("model", "digits"),), "alice", "root@local"),
    team.RecordChange("stream.add", "clicks", "digits", "alice"),
    SetSecret("TOKEN", b"sealed"),
    RemoveSecret("TOKEN"),
    SetTarget("webhook-1", b"sealed"),
    SetOutbox("webhook-1", 0, b"{}"),
    TryDomain(Domain("ml.test", "proxy", 443, 80)),
    SetDomain(None),
    SetOrders(OrdersRecord(1)),
    NoteKeyUse((("k1", 1),)),
]


def tag(command: c.Command) -> str:
    return str(type(command).__struct_config__.tag)


def alices_world() -> World:
    """Alice owns a file, an open put, a model and a job."""
    world = World()
    world.do(c.AddUser(user("alice", i=60), "t-user"), SYSTEM)
    world.put("file")
    world.put("gone")
    world.do(c.DeleteFile("gone"))
    world.do(c.BeginPut("open", "other"))
    world.planned(4, 4)
    return world
