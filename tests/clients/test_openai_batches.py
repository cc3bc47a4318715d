# OpenAI's Python client runs a batch of 50,000 requests on five nodes, two of which are killed.
#
# `scripts/test --clients` makes its environment and runs this; `-s` prints the figures.
# IDUNNO_MODEL names another embedding model than the tiny one, and IDUNNO_REQUESTS another size.
from __future__ import annotations

import array
import base64
import json
import os
import random
import signal
import statistics
import sys
import time

import pytest

from tests.clients.nodes import python, running

openai = pytest.importorskip("openai")

REQUESTS = int(os.environ.get("IDUNNO_REQUESTS", "50000"))
WORDS = ["cat", "sleeps", "revenue", "rose", "river", "quickly", "seven", "green", "engine", "under", "über", "猫"]
DEADLINE_S = 1800


@pytest.fixture
def nodes(tmp_path):
    tiny = "import sys, pathlib, tests.support.encoders as e; print(e.embedding_model(pathlib.Path(sys.argv[1])))"
    model = os.environ.get("IDUNNO_MODEL") or python(tiny, f"{tmp_path}/model").strip()
    with running(5) as nodes:
        nodes.command("deploy", "vectors", model)
        yield nodes


def live_ms(client, count):
    found = []
    for _ in range(count):
        began = time.perf_counter()
        client.embeddings.create(model="vectors", input="a live request")
        found.append(1000 * (time.perf_counter() - began))
        time.sleep(0.02)  # a user's pace: requests without a pause would leave the batch a tenth of the time
    return found


def test_every_request_is_answered_once_although_the_scheduler_and_a_worker_are_killed(nodes):
    members = sorted(nodes.command("members"), key=lambda member: member["role"] != "scheduler")
    doomed = [nodes.pid(member["name"]) for member in members[:2]]
    first, client, last = (
        openai.OpenAI(base_url=f"http://{members[i]['http']}/v1", api_key="unused") for i in (0, 2, 3)
    )
    rng = random.Random(0)
    texts = {f"text/{n}": f"{n} " + " ".join(rng.choices(WORDS, k=rng.randint(1, 12))) for n in range(REQUESTS)}
    line = {"method": "POST", "url": "/v1/embeddings"}
    content = "\n".join(
        json.dumps(line | {"custom_id": name, "body": {"model": "vectors", "input": text}})
        for name, text in texts.items()
    )
    idle, busy, counts = live_ms(client, 110)[10:], [], [0]

    began = time.monotonic()
    file = first.files.create(file=("requests.jsonl", content.encode()), purpose="batch")
    batch = first.batches.create(input_file_id=file.id, endpoint="/v1/embeddings", completion_window="24h")
    while batch.status in ("validating", "in_progress"):
        assert time.monotonic() - began < DEADLINE_S, batch
        busy += live_ms(client, 5)
        batch = client.batches.retrieve(batch.id)
        counts.append(batch.request_counts.completed)
        if doomed and counts[-1] > REQUESTS * (0.2 if len(doomed) == 2 else 0.4):
            assert batch.status == "in_progress"
            os.kill(doomed.pop(0), signal.SIGKILL)
    ran = time.monotonic()
    assert (batch.status, batch.error_file_id, doomed) == ("completed", None, [])
    assert (counts[-1], batch.request_counts.total, counts) == (REQUESTS, REQUESTS, sorted(counts))

    output = last.files.content(batch.output_file_id).content
    downloaded, answers = time.monotonic(), output.splitlines()
    assert len(answers) == REQUESTS
    for at in range(0, REQUESTS, 1000):
        some, names = [json.loads(line) for line in answers[at : at + 1000]], list(texts)[at : at + 1000]
        assert [one["custom_id"] for one in some] == names
        live = last.embeddings.create(model="vectors", input=[texts[name] for name in names], encoding_format="base64")
        for one, expected in zip(some, live.data, strict=True):
            pairs = (
                one["response"]["body"]["data"][0]["embedding"],
                array.array("f", base64.b64decode(expected.embedding)),
            )
            assert max(abs(a - b) for a, b in zip(*pairs, strict=True)) < 1e-5, one["custom_id"]
    assert [one.id for one in last.batches.list()] == [batch.id]
    assert [one.id for one in last.files.list(limit=1)] == [batch.output_file_id, file.id]

    sys.stdout.write(
        f"\nbatch: {ran - began:.1f} s; download of {len(output) / 1e6:.0f} MB: {downloaded - ran:.1f} s\n"
    )
    for name, times in (("idle", idle), ("during the batch", busy)):
        median, p95 = statistics.median(times), statistics.quantiles(times, n=20)[-1]
        sys.stdout.write(f"live, {name}: median {median:.1f} ms, p95 {p95:.1f} ms, worst {max(times):.0f} ms\n")
