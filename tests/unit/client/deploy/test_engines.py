"""The task and options of a container, as a dry run checks them."""

from unittest.mock import MagicMock

import pytest

import idunno
from idunno.base.errors import InvalidArgument
from idunno.client.deploy.containers import container_plan, version_fingerprint
from idunno.client.deploy.keeping import check_kept_model
from idunno.client.deploy.reporting import report_signature
from idunno.client.deploy.request import DeployRequest
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.containers import Container
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.upstream import Engine, starts_model
from idunno.planner.builds.versions import container_version
from idunno.planner.runs.options import ProjectOptions

IMAGE = "image:maker/engine"


def plan(task="", **options):
    return container_plan(IMAGE, DeployRequest("llm", IMAGE, choices=Choices.of(task, "", options)))


def test_a_task_is_part_of_the_version_and_needs_new_workers():
    app, engine = container_version(plan(), None), container_version(plan("chat,rerank", batch_requests=64), None)
    assert engine.run_files.launch.engine == Engine(("text-generation", "text-ranking"), batch_requests=64)
    assert app.run_files.launch.engine is None
    assert len({version_fingerprint(one, "") for one in (plan(), plan("chat"), plan("chat", model="a"))}) == 3


@pytest.mark.parametrize(
    ("start", "is_asked_for"),
    [
        ("small", True),
        ("--model=small:latest", True),
        ("ollama serve & ollama pull 'small' && wait", True),
        ("exec engine --load small --port 80", True),
        ("engine --load maker/small", False),
        ("ollama pull small:8b", False),
        ("ollama pull smaller", False),
        ("ollama pull large && ollama rm small", False),
    ],
)
def test_a_start_asks_for_a_model_only_by_its_whole_name(start, is_asked_for):
    assert starts_model([start], "small") == starts_model([start], "small:latest") == is_asked_for


def test_a_kept_option_is_refused_only_if_the_start_has_left_its_model():
    def check(old, cache_dirs=("/models",), old_env=(), **new):
        new["config"] = ModelConfig(cache_dirs=cache_dirs, env=dict(old_env))
        launch = Launch(container=Container("", "amd64", flags=(("--command", old),)))
        check_kept_model(ProjectOptions(choices=Choices("chat", options={"model": "a"}), **new), launch)

    check("ollama pull a", command="ollama pull a && wait")
    check("ollama pull a", command="start", env={"MODEL": "a"})
    check("start", command="start --faster")
    check("a", command="engine serve a")
    check("ollama pull a", command="start", cache_dirs=())
    for engine in ("ollama", "other"):
        with pytest.raises(InvalidArgument, match="--option model"):
            check(f"{engine} pull a", command=f"{engine} pull b")
    with pytest.raises(InvalidArgument, match="--option model"):
        check("start", old_env={"MODEL": "a"}, command="start", env={"MODEL": "b"})


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({"task": "paint"}, "one or more of chat, completions"),
        ({"task": "chat", "route": "/predict"}, "give only one"),
        ({"task": "chat", "quantize": "int8"}, "omit --quantize"),
        ({"options": {"model": "a"}}, "for a container with `--task`"),
        ({"task": "chat", "options": {"slots": 4}}, "its options are model, key_env, batch_requests"),
        ({"task": "chat", "options": {"timeout": 9}}, "--request-timeout"),
        ({"task": "chat", "options": {"batch_requests": 0}}, "batch_requests"),
        ({"task": "chat", "options": {"key_env": "sk-hunter2"}}, "name of the container's secret"),
    ],
)
def test_what_does_not_apply_is_refused(given, error):
    with pytest.raises(InvalidArgument, match=error) as raised:
        idunno.plan_deploy("llm", IMAGE, **given)
    assert "hunter2" not in str(raised.value)


def test_the_report_of_a_refused_version_does_not_say_that_it_serves(monkeypatch):
    monkeypatch.setattr("idunno.client.deploy.reporting.deploy_notices", lambda *_: ())
    listener = MagicMock()
    report_signature(MagicMock(), MagicMock(source="openai:a"), listener)
    listener.inform.assert_not_called()
