"""Replays a long random log of commands and prints the machine's digest and snapshot hash. Run
under several PYTHONHASHSEEDs."""

from __future__ import annotations

import random
import sys

from blake3 import blake3

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands as d
from idunno.coordinator.state_machine.schema import team_commands as team
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.domains import (
    CertificateRecord,
    OrdersRecord,
    SetDomain,
    SetOrders,
    TryDomain,
)
from idunno.coordinator.state_machine.schema.key_commands import NoteKeyUse
from idunno.coordinator.state_machine.schema.names import output_name, volume_directory
from idunno.coordinator.state_machine.schema.records import (
    STATE_MACHINE_VERSION,
    STATE_MACHINE_VERSION_MIN,
    ModelFile,
    Receipt,
)
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetOutbox, SetSecret, SetTarget
from idunno.coordinator.state_machine.state.block_checks import small_block
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.domain import Domain
from idunno.models.hosted.volumes import KEEPS_SINCE
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    BOB,
    N1,
    SYSTEM,
    World,
    block,
    done,
    key,
    machine_from,
    node,
    snapshot_of,
    timing,
    token,
    user,
)


def history(seed: int, length: int) -> World:
    """A world after about `length` random commands of every kind, many refused, with whole stories
    of jobs in between."""
    rng, world = random.Random(seed), World()
    nodes = [NodeId(f"{i:016x}") for i in range(1, 7)]
    while len(world.log) < length:
        world.now_ms += rng.randrange(-500, 2_000)
        at = len(world.log)
        if rng.random() < 0.02:
            _story(rng, world, f"s{at}")
        command, actor = _command(rng, nodes, at, world)
        world.apply(command, actor, rng.choice(["", f"r{rng.randrange(200)}"]))
    return world


def _story(rng: random.Random, world: World, job: str) -> None:
    """A job from its model's deploy to some end, with every report made twice."""
    weights, given = small_block(b"story"), f".idunno/jobs/{job}/input"
    files = (ModelFile("m.onnx", "models/story", 1, weights.size, (weights,)),)
    version = max((one.version for one in world.machine.registry.versions("story")), default=0) + 1
    steps: list[tuple[c.Command, Actor]] = [
        (c.PutSmall("w-story", "models/story", weights.block, b"story"), ALICE),
        (c.Deploy("story", "onnx", files, 0, 0, 1_000, 0, 0, (N1,)), ALICE),
        (c.ReportWorker("story", version, N1), SYSTEM),
        (c.PutSmall(f"in-{job}", given, small_block(b"in").block, b"in"), ALICE),
        (c.SubmitJob(job, "story", given, 1, "lines", drops_input=world.machine.roster.machine_version >= 7), ALICE),
        (c.PlanJob(job, 11, 3), SYSTEM),
    ]
    for task in rng.sample(range(4), 4):
        queries = 2 if task == 3 else 3
        error = c.FailAttempt(job, task, N1, 0, "broke", rng.random() < 0.1)
        steps += [(error, SYSTEM), (done(job, task, queries, errors=rng.randrange(queries)), SYSTEM)]
        if task == 3 and version % 2 and world.machine.roster.machine_version >= 5:
            steps[-2:] = [(c.CutJob(job, 0, 3, 2), SYSTEM), (done(job, 4, 2), SYSTEM)]
    if rng.random() < 0.3:
        steps.insert(rng.randrange(6, len(steps)), (c.CancelJob(job), ALICE))
    if rng.random() < 0.5:
        steps += [(RetainJob(job, 9_000), ALICE), (RetainJobs(7_000), ADMIN), (c.ForgetJob(job), ALICE)]
    elif rng.random() < 0.5:
        steps += [(c.ExpireJob(job, 2, 10**12), SYSTEM)] * 3
    if rng.random() < 0.3:
        steps += [(c.Rollback("story", 0, (N1,)), ALICE), (c.ReportWorker("story", version - 1, N1), SYSTEM)]
    steps += [
        (c.PutSmall(f"in-r{job}", f".idunno/jobs/r{job}/input", small_block(b"in").block, b"in"), ALICE),
        (c.SubmitRequest(f"r{job}", "story", 1, "json", "digest"), ALICE),
        *[(done(f"r{job}", 0, 1), SYSTEM)] * (version % 2),
    ]
    if world.machine.roster.machine_version >= 7:
        steps += _dataset_steps(random.Random(job), f"d{job}")
        steps += _team_steps(job)
    if world.machine.roster.machine_version >= 8:
        steps += [(c.GrantPorts("alice", (443, 5432)), ADMIN), (c.GrantPorts("alice", (443,), remove=True), ADMIN)]
        steps += [(SetSecret(f"S{version % 3}", job.encode()), ALICE), (RemoveSecret("S0"), ALICE)]
        steps += [(SetTarget("t", b""), ADMIN), (SetTarget("t", b"url"), ADMIN), (SetOutbox("t", 0, b"{}"), SYSTEM)]
    if world.machine.roster.machine_version >= 9:
        given = ModelConfig(env={f"V{version % 3}": job}, secrets=("S",))
        steps += [(SetConfig("claimed", given, ("env.V0",), {"S": job.encode()}), ALICE)]
        layer = f".idunno/models/boxed/private/{job}/layer"
        steps += [(c.BeginPut(layer, layer), ALICE), (c.CommitPut(layer, layer, 10, (block(job),)), ALICE)]
        steps += [(c.LinkFile(f"{layer}-again", layer), ALICE)]
    if world.machine.roster.machine_version >= 10:
        domain = Domain(f"ml{version % 3}.test", "acme", 443, 80, acme_directory="https://ca.test")
        orders = OrdersRecord(world.machine.domain.orders.serial + 1, b"history", {job: "proof"})
        certificate = CertificateRecord((domain.name,), "chain", 1, 2, domain.acme_directory)
        steps += [(TryDomain(domain), ADMIN), (SetOrders(orders, certificate, job.encode()), SYSTEM)]
        steps += [(SetDomain(domain), ADMIN)]
        steps += [(c.Reserve(one.model, (), (), ""), SYSTEM) for one in world.machine.registry.models()[:1]]
    for command, actor in steps:
        for _ in range(2):
            world.now_ms += rng.randrange(10)
            world.apply(command, actor, f"{job}-{type(command).__name__}")
    if world.machine.roster.machine_version >= 9:
        _volume_story(world, files)
    if world.machine.roster.machine_version >= 11:
        world.apply(SetConfig("story", ModelConfig(sleep_after=version)), ALICE)
        world.apply(c.SetStopped("story", True), ALICE)
        world.apply(c.SetStopped("story", False, (N1,)), ALICE)


def _volume_story(world: World, files: tuple[ModelFile, ...]) -> None:
    """It leaves a volume with a copy, which the next story deletes."""
    present = list(world.machine.roster.present_nodes())
    world.apply(v.DeleteVolume("kept"), ADMIN)
    world.apply(SetConfig("kept", ModelConfig(volumes=("data",))), ALICE)
    world.apply(c.Deploy("kept", "onnx", files, 0, 0, 1_000, 0, 0, tuple(present)), ALICE)
    if (volume := world.machine.volumes.find("kept")) is None:
        return
    now, name = ("kept", volume.id, volume.epoch), volume_directory("kept", volume.id) + "1"
    for command in (
        v.OpenVolume(*now),
        c.PutSmall(name, name, small_block(b"copy").block, b"copy"),
        v.RecordCopy(*now, v.VolumeCopy(1, world.now_ms, 4, (name,))),
        v.RecordCopy(*now, v.VolumeCopy(2, world.now_ms, 4, (name,))),
        v.RecordCopy(*now, v.VolumeCopy(3, world.now_ms, 4, (name,))),
        v.ReplaceFiles(*now, 1),
        v.EndReplacement(*now, ""),
        v.DeleteCopy("kept", 2),
        v.ReportVolume(*now, is_full=True),
        v.MoveVolume(*now, present[-1]),
        v.AnswerMove(*now, present[-1]),
        v.ReleaseVolume(*now),
        v.RestoreVolume("kept", volume.id, volume.epoch + 1, 1),
    ):
        world.apply(command, Actor(present[0], Role.NODE))
    _keep_files(world, files, present[0])
    _promote(world, present[-1])


def _promote(world: World, secondary: NodeId) -> None:
    """The volume of `_keep_files` loses its first secondary, and yields to the next."""
    if (volume := world.machine.volumes.find("writes")) is None or volume.holder is None:
        return
    now = "writes", volume.id, volume.epoch
    for command, by in (
        (v.OpenVolume(*now), volume.holder),
        (v.ReportSecondary(*now, 0, "it is being filled", filling=secondary), volume.holder),
        (v.AddSecondary(*now, 0, secondary), volume.holder),
        (v.DropSecondary(*now, 0, "it has restarted"), secondary),
        (v.AddSecondary(*now, 1, secondary), volume.holder),
        (v.YieldVolume(*now, 1), volume.holder),
        (v.PromoteSecondary(*now, 1), secondary),
    ):
        world.apply(command, Actor(by, Role.NODE))


def _keep_files(world, files, node) -> None:
    """An app gets a volume for an upload, and then one for its first file."""
    if world.machine.roster.machine_version < KEEPS_SINCE:
        return
    for command in (v.CreateVolume("writes"), None):
        world.apply(v.DeleteVolume("writes"), ADMIN)
        world.apply(c.Deploy("writes", "python", files, 0, 0, 1_000, 0, 0, (node,)), ALICE)
        version = max((one.version for one in world.machine.registry.versions("writes")), default=0)
        world.apply(c.ReportWorker("writes", version, node), Actor(node, Role.NODE))
        world.apply(command or v.KeepFiles("writes", version, "process", "home"), Actor(node, Role.NODE))


def _team_steps(job: str) -> list[tuple[c.Command, Actor]]:
    objects = ("model", "story"), ("file", "models/story"), ("job", job)
    return [
        (c.AddKey(key("k-alice", "alice"), user("alice", i=60)), ADMIN),
        (team.Share(objects[:1], "alice", "bob@local"), Actor("bob@local", ADMIN.role)),
        (team.Transfer(objects, "alice", "root@local"), Actor("root@local", ADMIN.role)),
        (team.Transfer(objects[:2], "root@local", "alice"), ADMIN),
        (team.RecordChange("stream.add", job), ADMIN),
        (c.AddKey(key("k-shop", "alice", allow=("jobs",), models=("st*",)), user("alice", i=60)), ADMIN),
        (NoteKeyUse((("k-shop", 10**15), ("gone", 1))), SYSTEM),
    ]


def _dataset_steps(rng: random.Random, job: str) -> list[tuple[c.Command, Actor]]:
    """Some runs stay unfinished, and keep later ones out of their folder."""
    reports: list[c.Command] = [d.PlanDataset(job, N1, "plan", 3, 3, 12)]
    for task in rng.sample(range(3), 3):
        reports += [c.FailAttempt(job, task, N1, attempt, "broke") for attempt in range(rng.randrange(4))]
        reports.append(d.CompleteSplit(job, N1, task, Receipt(f"v{task}", 5, task), 1, 4, timing(5)))
    commit = d.CommitDataset(job, N1, 3, b"{}", rng.choice(["", "a file failed"]))
    reports += rng.choice([[commit], [commit], [c.CancelJob(job), commit], []])
    submit = d.SubmitDataset(job, "story", f"sdfs:out/{rng.randrange(30)}/", b"{}")
    return [(submit, ALICE), *((report, SYSTEM) for report in reports)]


def _command(rng: random.Random, nodes: list[NodeId], at: int, world: World) -> tuple[c.Command, Actor]:
    """Ids are drawn from a window that moves on with `at`, so that commands meet what others made,
    and retries happen."""
    person = rng.choice([ALICE, ALICE, ALICE, BOB, ADMIN])
    serial = at // 12 - rng.choice([0, 0, 0, 1, 5])
    put, name, model = f"p{serial}", f"f/{serial % 20}", f"m{at // 150 % 3}"
    job, task, who, i = f"j{at // 150}", rng.randrange(4), rng.choice(nodes), rng.randrange(4, 9)
    record = world.machine.registry.find(model)
    kept = [one.version for one in world.machine.registry.versions(model)]
    current = rng.choice(kept) if record is not None and rng.random() < 0.9 else 1
    weights = small_block(model.encode())
    files = (ModelFile("m.onnx", f"models/{model}", 1, weights.size, (weights,)),)
    rollout = world.machine.registry.rollout(model)
    judged = (rollout.version, rollout.revision) if rollout is not None else (current, 0)
    is_new = world.machine.roster.machine_version >= 7 and at % 2 == 0
    choices: list[tuple[c.Command, Actor]] = [
        (c.AddNode(node(i), "t-node"), SYSTEM),
        (c.UpdateNode(who, f"h:{i}", rng.randrange(9), 1, "z", "0.1"), Actor(who, SYSTEM.role)),
        (c.SetPresence(who, rng.choice(["present", "failed", "stopped"]), rng.randrange(9), "seen"), SYSTEM),
        (c.RemoveNode(nodes[-1]), ADMIN),
        (c.PauseNode(who, rng.random() < 0.7, rng.choice([0, world.machine.now_ms + 5_000])), ADMIN),
        (c.RenewClusterKey(bytes([i]) * 32), SYSTEM),
        (c.RaiseVersion(min(STATE_MACHINE_VERSION, STATE_MACHINE_VERSION_MIN + at // 200)), ADMIN),
        (c.TakeDigest(), SYSTEM),
        (c.ConfirmDigest(at, bytes(32)), SYSTEM),
        (c.AddUser(user(f"u{i}", i=i), "t-user"), SYSTEM),
        (c.RevokeUser(f"u{i}", keep_name=is_new), ADMIN),
        (c.AddToken(token(f"t{i}", "user", 10**7)), ADMIN),
        (c.RevokeToken(f"t{i}"), ADMIN),
        (c.AddKey(key(f"k{i}", f"u{i}"), user(f"u{i}", i=i)), ADMIN),
        (c.RevokeToken(f"k{i + 1}"), ADMIN),
        (c.BeginPut(put, name, rng.choice([None, None, 0, 2])), person),
        (c.CommitPut(put, name, 10, (block("b"),)), person),
        (c.CommitPut(put, name, 10, (block("b"),)), person),
        (c.AbortPut(put, "enough"), person),
        (c.PutSmall(put, f".idunno/jobs/{job}/input", small_block(b"in").block, b"in"), ALICE),
        (c.PutSmall(put, name, small_block(put.encode()).block, put.encode()), person),
        (c.PutSmall(f"w-{model}", f"models/{model}", weights.block, model.encode()), ALICE),
        (c.DeleteFile(name), person),
        (c.SetRetention(rng.choice(["f/", "f/1", ""]), rng.randrange(4), rng.choice([0, 5_000])), person),
        (c.Expire(name, tuple(range(rng.randrange(4)))), SYSTEM),
        (c.RestoreTrash(name), person),
        (c.RemoveOrphan(f".idunno/jobs/{job}/input", 1), SYSTEM),
        (
            c.Purge(tuple(range(max(0, world.machine.namespace.trash.last - i), world.machine.namespace.trash.last))),
            ADMIN,
        ),
        (c.Deploy(model if record is None or at % 40 == 0 else "m9", "onnx", files, 0, i, 1_000, 0, 0, (who,)), person),
        (c.Undeploy("m9"), person),
        (c.Rollback(model, rng.choice([0, 0, current]), (who,)), person),
        (c.SetLoaded(model, rng.random() < 0.7, (who,)), person),
        (c.SetStopped(model, at % 7 == 0, (who,)), person),
        (c.Assign(model, current, who, "more"), SYSTEM),
        (c.Unassign(model, current if at % 5 == 0 else 99, who, "less"), SYSTEM),
        *[(c.ReportWorker(model, current, n, rng.choice(["", "", "no"])), SYSTEM) for n in nodes[:3]],
        (c.SetBatchSize(model, i), person) if at % 3 else (c.CountQueries(((model, timing(i + 1)),)), SYSTEM),
        (
            c.Deploy(
                model,
                "onnx",
                files,
                0,
                i,
                1_000,
                0,
                0,
                (who,),
                trial=10 * (at % 3),
                keep_owner=is_new,
                has_example=is_new,
                must_answer=is_new and world.machine.roster.machine_version >= 8,
                replication="single" if is_new and world.machine.roster.machine_version >= 9 else "",
                fingerprint=str(at % 5) * is_new,
            ),
            person,
        ),
        (c.Promote(model, 50 * (at % 3)), person),
        (c.SetRule(model, b"rule" * (at % 2)), person),
        (c.JudgeRollout(model, *judged, b"evidence", b"report" * (at % 3), promote=at % 2 == 0), SYSTEM),
        (c.SetReference(model, current, b"profile" * i), person),
        (c.Configure(model, current, i, i, 1_000, 0, 0), person),
        (c.SetApplication(ApplicationRecord(f"a{at % 2}", (StageRecord((VariantRecord(model, current),)),))), person),
        (c.SetApplication(ApplicationRecord("a9", (StageRecord((VariantRecord("m9"),)),)), accept=is_new), BOB),
        (c.RemoveApplication(f"a{at % 2}"), person),
        *[(c.SubmitJob(job, model, f".idunno/jobs/{job}/input", 1, "lines"), ALICE)] * 3,
        (c.SubmitJob(job, model, name, 1, "lines"), person),
        (c.PlanJob(job, rng.choice([0, 3, 6, 9]), 3), SYSTEM),
        *[(done(job, task, 3, errors=task % 2), SYSTEM)] * 3,
        (done(job, task, 3, put=put, size=10, blocks=(block("b"),), content=b"", timing=timing(3)), SYSTEM),
        (c.BeginPut(put, output_name(job, task), node=who), SYSTEM),
        (c.FailAttempt(job, task - 1, who, rng.randrange(3), "broke", rng.random() < 0.2), SYSTEM),
        (c.CancelJob(job if at % 3 == 0 else "j0"), person),
        (c.SetTimeBack(world.machine.now_ms - rng.randrange(5_000)), ADMIN),
        (c.ForgetJob(f"j{at // 150 - rng.randrange(3)}"), person),
        (c.ExpireJob(f"j{at // 150 - rng.randrange(3)}", rng.randrange(3), world.machine.now_ms), SYSTEM),
    ]
    return rng.choice(choices)


def main(seed: int, length: int) -> None:
    world = history(seed, length)
    counted = world.machine.recount()
    assert counted == world.machine.references
    assert world.machine.references.total_bytes == sum(map(counted.size, counted))
    snapshot = snapshot_of(world.machine)
    assert snapshot_of(machine_from(snapshot)) == snapshot
    log = blake3(b"".join(world.log)).hexdigest()
    sys.stdout.write(f"{log} {world.machine.digest().hex()} {blake3(snapshot).hexdigest()}\n")


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
