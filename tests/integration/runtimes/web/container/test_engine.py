"""A container with a task: its load, its conversations, and the rows of its jobs."""

import json
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from idunno.base.errors import Cancelled, ModelFailed
from idunno.ipc.control import Run, Upcoming
from idunno.ipc.prompts import prefixes_of
from idunno.models.hosted.containers import Container
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.upstream import engine_of
from idunno.models.openai import CHAT
from idunno.models.signature import rules_of
from idunno.runner.interface.calls import Calls
from idunno.runner.interface.model import handler_of
from idunno.runner.jobs.ahead import Ahead
from idunno.runner.jobs.tasks import Tasks
from idunno.runner.jobs.time_slicer import TimeSlicer
from idunno.runner.load import load_model
from tests.cluster.harness import until
from tests.support import samples
from tests.support.gguf import conversation
from tests.unit.runtimes.upstream_calls import ask

pytestmark = pytest.mark.slow

SERVER = ("-S", str(Path(samples.__file__).with_name("engine_server.py")))


@pytest.fixture
def engine(tmp_path, container, _loop, monkeypatch):
    monkeypatch.setattr("idunno.sandbox.child.container.current", lambda: container)
    monkeypatch.setattr("idunno.runtimes.web.container.engine.ASK_AGAIN_S", 0.01)
    models = []

    def load(task="chat", toml="", variables=None, **options):
        settings = Container("0" * 64, "amd64", SERVER, exposed=(container.port,))
        launch = Launch(container=settings, engine=engine_of(Choices.of(task, "", options)))
        (tmp_path / ENTRY).write_bytes(msgspec.json.encode({"entry": "", "api": "", "launch": launch}))
        (tmp_path / "model.toml").write_text(toml)
        models.append(load_model("web", str(tmp_path), 1, variables=variables, has_effects=True))
        return models[-1]

    yield load
    for model in models:
        model.inner.web.close()
    container.process.kill()
    container.process.wait()


def facts(container):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://127.0.0.1:{container.port}"
    ) as page:
        return json.load(page)


@pytest.mark.parametrize("loading", ["503", "empty"])
def test_an_engine_that_loads_is_awaited(engine, container, loading):
    signature = engine(variables={"LOADING": loading}).signature
    assert (signature.is_engine, signature.source, signature.processes) == (True, "openai:maker/tiny", 1)
    assert (facts(container)["prompts"], signature.warnings) == (["Hello"], ())


@pytest.mark.parametrize(
    ("keeps_files", "variables", "options"),
    [
        (False, {"OLLAMA": ""}, {}),
        (True, {}, {}),
        (True, {"NO_PAGE": ""}, {}),
        (True, {"OLLAMA": "", "LOADING": "empty"}, {}),
        (True, {"OLLAMA": "", "MODEL": "maker/tiny"}, {}),
        (True, {"OLLAMA": ""}, {"model": "maker/tiny"}),
    ],
    ids=["no cache", "another engine", "no page", "downloaded now", "named by its start", "named by the option"],
)
def test_a_model_that_can_be_no_leftover_is_taken(engine, container, keeps_files, variables, options):
    container.keeps_files = keeps_files
    assert engine(variables=variables, **options).signature.source == "openai:maker/tiny"


def test_what_ollama_has_in_its_cache_is_not_taken_for_the_new_model(engine, container):
    container.keeps_files = True
    with pytest.raises(ModelFailed, match="--option model"):
        engine(variables={"OLLAMA": "", "MODEL": "maker/large"})


def test_a_model_that_never_appears_fails_within_the_load_timeout(engine):
    with pytest.raises(ModelFailed, match=r"has no model other: it has maker/tiny; .* --load-timeout"):
        engine(toml="load_timeout = 3", model="other")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({}, "--option key_env=VARIABLE"),
        ({"key_env": "OTHER"}, "give it one with `--secret`"),
        ({"key_env": "SHORT"}, "at least 8"),
    ],
)
def test_a_missing_key_fails_at_once(engine, options, error):
    with pytest.raises(ModelFailed, match=error):
        engine(variables={"ENGINE_KEY": "a-long-secret", "SHORT": "a"}, **options)


def test_vectors_are_compared_in_spite_of_a_network(engine):
    assert engine("embeddings").signature.probes


def test_the_latest_turn_of_each_conversation_is_reported(engine):
    model = engine()
    for topic, number in [("a", 1), ("b", 1), ("a", 2)]:
        ask(model, messages=conversation(topic, number))
    latest = [list(prefixes_of({"messages": conversation(*turn)}).kept) for turn in [("b", 1), ("a", 2)]]
    assert (model.inner.slots().idle, model.inner.slots().busy) == (latest, 0)


def test_a_hurried_process_waits_for_no_call(engine):
    model, calls = engine(), Calls()
    body = {"messages": [{"role": "user", "content": "endless"}]}
    call = calls.open(1, handler_of(model, CHAT, model.context()), body)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(calls.advance, [call], 60)
        calls.hurry()
        waiting.result(10)
    calls.close(1)


@pytest.fixture
def job(engine, tmp_path):
    """Its chunks have 16 rows."""
    model, path = engine(batch_requests=2), tmp_path / "prompts.jsonl"

    def run(prompts, *spans, upcoming=None, is_cancelled=lambda: False):
        path.write_text("".join(json.dumps(prompt) + "\n" for prompt in prompts))
        ahead, rules = Ahead(lambda: upcoming and Upcoming("from 0", *upcoming)), rules_of(model.signature)
        tasks = Tasks(is_cancelled, TimeSlicer(), lambda work: work(), ahead=ahead)
        runs = [Run(str(path), "jsonl", *span, "", rules, inline=10**6, name=f"from {span[0]}") for span in spans]
        return b"".join(tasks.run(model, one).content for one in runs).decode()

    return run


@pytest.mark.parametrize("spans", [[(0, 32)], [(0, 16), (16, 32)]], ids=["chunks", "tasks"])
def test_the_next_rows_begin_beside_the_last_ones(job, container, spans):
    prompts = [f"after {row + 1}" if row == 15 else str(row) for row in range(32)]
    outputs = job(prompts, *spans, upcoming=spans[1] if spans[1:] else None)
    assert [json.loads(line)["output"]["text"] for line in outputs.splitlines()] == [one.upper() for one in prompts]
    assert (sorted(facts(container)["prompts"]), facts(container)["peak"]) == (sorted([*prompts, "Hello"]), 2)


def test_rows_of_a_task_that_does_not_come_are_cancelled(job, container):
    assert "THIRD" in job(["after endless", "endless", "third"], (0, 1), (2, 3), upcoming=(1, 2))
    until(lambda: facts(container)["left"], "the end of the request")


def test_a_cancelled_task_cancels_the_rows_ahead(job, container):
    with pytest.raises(Cancelled):
        job(["endless"] * 2, (0, 1), upcoming=(1, 2), is_cancelled=lambda: facts(container)["open"] == 2)
    until(lambda: facts(container)["left"] == 2, "the end of both requests")


def test_rows_ahead_of_a_task_that_never_comes_expire(engine, container, tmp_path):
    model, path, ahead = engine(batch_requests=2), tmp_path / "prompts.jsonl", Ahead(lambda: Upcoming("first", 1, 2))
    path.write_text('"after endless"\n"endless"\n')
    task = Run(str(path), "jsonl", 0, 1, "", rules_of(model.signature), inline=10**6, name="first")
    Tasks(lambda: False, TimeSlicer(), lambda work: work(), ahead=ahead).run(model, task)
    ahead.expire(time.monotonic())
    assert ahead.begun is not None
    ahead.expire(time.monotonic() + 60)
    until(lambda: facts(container)["left"], "the end of the request")
