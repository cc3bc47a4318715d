# Clusters that are made up, as snapshots of the real types. Each is a function of the time.
from __future__ import annotations

import math
from typing import NamedTuple

from msgspec.structs import replace

from idunno.coordinator.api import Attention, GpuInfo
from idunno.features.dashboard.api import Viewer
from idunno.features.dashboard.core import snapshot as s
from idunno.features.dashboard.core.model_page import ModelPage, ProcessRow, RouteRow
from idunno.features.dashboard.core.traffic import FINE_STEP_S, FINE_STEPS, STEP_S, STEPS, Charts
from idunno.features.domain.api import HostInfo
from idunno.jobs.datasets.spec import DatasetNote, FailedFile
from idunno.models.hosted.devices import CardHolder

MARKUP = "<img src=x onerror=alert(1)>"
GB = 1 << 30


class Scene(NamedTuple):
    machines: int = 5
    models: int = 3
    dead: tuple[int, ...] = ()
    mark: str = ""  # a part of every text that users choose
    you: str = "ana"


SCENES = {
    "calm": Scene(),
    "two-dead": Scene(dead=(1, 3)),
    "nothing-deployed": Scene(models=0),
    "many": Scene(machines=24, models=200),
    "one": Scene(machines=1),
    "hundred": Scene(machines=100, models=9),
    "markup": Scene(dead=(3,), mark=MARKUP),
    "not-signed-in": Scene(you=""),
}


def snapshot(scene: Scene, now: float) -> s.Snapshot:
    names = [f"n{at + 1}{scene.mark}" for at in range(scene.machines)]
    alive = [name for at, name in enumerate(names) if at not in scene.dead]
    models = [_model(at, scene.mark, alive, now) for at in range(scene.models)]
    jobs = [_job(at, model.model, scene.mark, now) for at, model in enumerate(models[:4])]
    runs = [_run(at, model.model, scene.mark, now) for at, model in zip((0, 3, 1, 2), models, strict=False)]
    dead = [names[at] for at in scene.dead]
    away = dict.fromkeys(dead, 40)
    return s.Snapshot(
        now=now,
        you=Viewer(scene.you and scene.you + scene.mark, "admin" if scene.you else "reader"),
        status=s.Summary(
            healthy=not dead,
            why="",
            node=names[0],
            scheduler=alive[-1],
            files=12 * len(models),
            copies_missing=40 * len(dead),
            shortfall=s.Shortfall(blocks=60, lost=0, is_repairing=False, seconds=None, away=away, full=[])
            if dead
            else None,
            rate=sum(model.rate for model in models),
            batch_rate=700.0 * bool(jobs),
            queue=sum(job.queries - job.done for job in jobs),
        ),
        attention=[
            Attention(
                "now", f"{name} does not respond", f"Run `up{scene.mark}`.", f"idunno remove {name}", name, "", 1e9
            )
            for name in dead
        ],
        members=[_member(at, name, alive, models, now) for at, name in enumerate(names)],
        models=models,
        applications=[s.ApplicationRow(f"shop{scene.mark}", [model.model for model in models[:2]])] * bool(models),
        streams=[
            s.StreamRow(f"{state}{scene.mark}", model.model, state, alive[0], lag, int(now) % 1000, 3, why)
            for model, (state, lag, why) in zip(
                models, [("running", 1400, ""), ("waiting", None, f"no broker{scene.mark}")], strict=False
            )
        ],
        schedules=[_schedule(at, model.model, scene.mark, now) for at, model in enumerate(models[:3])],
        jobs=jobs + runs[1:2],
        runs=runs,
        tasks=[
            s.TaskRow(f"{node} {at}", job.job, job.model, node, 1, 500, at, at + 1.9 if at + 2 < now else None, why)
            for place, node in enumerate(alive if jobs else ())
            for at in range(int(now) // 2 * 2 - 60, int(now), 2)
            for job, why in [(jobs[(at // 2 + place) % len(jobs)], "model-failed" * ((at + place) % 41 == 0))]
        ],
        requests=[_request(int(now) - age, models, alive, scene.mark) for age in range(20 * bool(models))],
        history=_charts(now, STEP_S, STEPS),
        recent=_charts(now, FINE_STEP_S, FINE_STEPS),
        recent_lacks=dead,
    )


def _member(at, name, alive, models, now):
    place = alive.index(name) if name in alive else None
    figures = {
        "load": round(0.5 + 0.3 * math.sin(now + at), 2),
        "cores": 8,
        "memory": s.Used((6 + at % 9) * GB, 64 * GB),
        "disk": s.Used(90 * GB, 480 * GB),
    }
    return s.MemberRow(
        name=name,
        address=f"192.0.2.{at + 1}:7400",
        http="",
        state="failed" if place is None else "active",
        since=1e9,
        role="scheduler" if name == alive[-1] else "worker",
        version="0.2.0",
        zone="",
        labels=["rack=a", "ssd"],
        gpus=_gpus(name, models, is_known=place is not None) if at < 2 or name == alive[-1] else [],
        paused="",
        watches=[] if place is None else sorted({alive[(place + step) % len(alive)] for step in (-1, 1, 2)} - {name}),
        models=[model.model for model in models if name in model.workers],
        **(figures if place not in (None, 2) else {}),  # one does not respond
    )


def _gpus(node, models, *, is_known):
    names = [model.model for model in models]
    whole = [CardHolder(name, 3, 80 * GB) for name in names[:1]]
    shares = [CardHolder(name, 1, 8 * GB) for name in names[1:2]]
    uses = [(74 * GB, 0.93), (7 * GB, 0.0)] if is_known else [(None, None)] * 2
    return [
        GpuInfo("cuda:0", f"card of {node}", 80 * GB, whole, [], *uses[0]),
        GpuInfo("cuda:1", f"card of {node}", 80 * GB, shares, names[2:3], *uses[1]),
    ]


def _model(at, mark, alive, now):
    has_failed, is_stopped = at % 100 == 17, at == 8
    workers = (
        [] if has_failed or is_stopped else list(dict.fromkeys(alive[(at + step) % len(alive)] for step in range(3)))
    )
    state = "failed" if has_failed else "undeployed" if is_stopped else "deployed"
    why = f"no worker could set it up{mark}" if has_failed or mark else ""
    return s.ModelRow(
        model=(["digits", "iris", "topic"][at] if at < 3 else f"model-{at}") + mark,
        version=2,
        state=state,
        why="ana has stopped it: `idunno start model-8` starts it" if is_stopped else why,
        owner="ana",
        runtime="web" if at == 7 else "onnx",
        hosts=[
            HostInfo("shop.ml.test", "https://shop.ml.test", "shop"),
            HostInfo("shop.test", "https://shop.test", "shop", state="failed", error=f"the CA refuses `it`{mark}"),
        ]
        * (at == 7),
        weight=1.0,
        batch_size=0,
        workers=workers,
        loaded=workers[:1],
        versions=[s.VersionRow(2, 1.7e9, state), s.VersionRow(1, 1.6e9, "kept")],
        rate=round(40 + 9 * math.sin(now + at), 1) if at < 30 else 0.0,
        median=0.001 if at < 30 else None,
        p99=0.004 if at < 30 else None,
        requests=2400,
        error_rate=0.004 * (at == 2),
        memory=GB // 5,
        rollback_to=1,
        takes_images=at == 0,
        differs=f"petal length{mark}" if at == 1 else "",
        stopped=is_stopped,
        sleep_after_s=900 * (at in (2, 7)),
        asleep=at == 7,
        wake_s=3.0 * (at == 7),
        why_awake=f"it has data outside a volume{mark}" if at == 2 else "",
    )


def _run(at, model, mark, now):
    job = _job(at, model, mark, now)
    failed = [FailedFile(f"day=7/part-3.csv{mark}", f"column age is not a number{mark}")] * (job.state == "failed")
    dataset = s.DatasetRow(
        input=f"s3://lake/warehouse/customers_with_their_orders_and_support_tickets{mark}/",
        output=f"s3://lake/scores/{model}/",
        files=48,
        files_done=job.done // 2_000,
        schedule=f"nightly{mark}" * (at == 0),
        unchanged=1_200,
        failed=3 * len(failed),
        failed_files=failed,
        notes=[DatasetNote(cause="1", text=f"40 rows failed{mark}", files=2, examples=[f"b.csv{mark}"])] * len(failed),
    )
    return replace(job, job=f"d{at}" * 16, rate=700.0 * bool(job.done), dataset=dataset)


def _schedule(at, model, mark, now):
    name, state, last_state = [("hourly", "idle", "failed"), ("nightly", "running", "success"), ("old", "paused", "")][
        at
    ]
    return s.ScheduleRow(
        name=name + mark,
        owner=f"ana{mark}",
        model=model,
        input=f"s3://lake/customers{mark}/",
        output=f"s3://lake/scores/{name}/",
        cron="0 2 * * *",
        time_zone="Europe/Berlin",
        state=state,
        reason=f"the cluster was restored{mark}: `idunno schedule resume old`" * (state == "paused"),
        next_run=None if state == "paused" else now + 1_200,
        last_run=now - 2_400 if last_state else None,
        last_state=last_state,
        last_error=f"it could not start{mark}" * (last_state == "failed"),
    )


def _job(at, model, mark, now):
    state = ("running", "success", "planning", "failed")[at]
    return s.JobRow(
        job=f"{at:032x}",
        client=f"ana{mark}",
        model=model,
        state=state,
        reason=f"its input is damaged{mark}" * (state == "failed"),
        queries=96_000 * (state != "planning"),
        done={"running": int(now * 700) % 96_000, "success": 96_000}.get(state, 0),
        errors=at,
        submitted=1.7e9 - at,
        finished=1.7e9 if state in ("success", "failed") else None,
        seconds_left=60 if state == "running" else None,
        failures=[s.FailureRow(f"its worker died{mark}", 2, "task 7 on n2")] * (at == 0),
    )


def _request(at, models, alive, mark):
    is_bad = at % 7 == 0
    stages = {"read": 0.0001, "wait": 0.0001 * (at % 5), "way": 0.0002, "compute": 0.0006, "answer": 0.0001}
    return s.RequestRow(
        request=f"{at:x}",
        at=at,
        model=models[at % len(models)].model,
        version=2,
        client=f"shop{mark}",
        node=alive[at % len(alive)],
        worker=alive[0],
        status=400 if is_bad else 200,
        error=f"3 columns instead of 4{mark}" * is_bad,
        seconds=sum(stages.values()),
        stages=stages,
        method="POST" * is_bad,
        path=f"/models/iris{mark}" * is_bad,
    )


def model_page(scene, now):
    symptoms = [f"its health path /health{scene.mark} responds 503", "", ""]
    return ModelPage(
        hosts=("shop.example.com",),
        is_public=True,
        urls=[f"https://n{at}:5000" for at in range(1, 6)],
        processes=[
            ProcessRow(node=f"n{at}", version=2, pid=4710 + at, age=4000 * at, memory=GB // 9, symptom=symptom)
            for at, symptom in enumerate(symptoms, 1)
        ],
        restarts={"n1": 2},
        routes=[RouteRow("GET", "/orders/*" * at, 9000 // at, 40 * (at == 1), 30.0, at == 1) for at in range(1, 21)],
        recent=_charts(now, 10, 90),
        history=_charts(now, 600, 144),
        lacks=["n4"],
    )


def _charts(now, step_s, steps):
    wave = [None if 60 <= at < 72 else 1.2 + math.sin(at / 20) for at in range(steps)]  # it was off for a while
    rate, p95, batch = ([value and value * scale for value in wave] for scale in (50, 0.004, 300))
    failed = [value and int(at % 17 == 0) for at, value in enumerate(wave)]
    return Charts((int(now // step_s) - steps + 1) * step_s, step_s, 3_000_000, rate, failed, p95, batch, failed)
