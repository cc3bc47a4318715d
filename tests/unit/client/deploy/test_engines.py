"""The task and options of a container, as a dry run checks them."""

import pytest

import idunno
from idunno.base.errors import InvalidArgument
from idunno.client.deploy.containers import container_plan, version_fingerprint
from idunno.client.deploy.request import DeployRequest
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.upstream import Engine
from idunno.planner.builds.versions import container_version

IMAGE = "image:maker/engine"


def plan(task="", **options):
    return container_plan(IMAGE, DeployRequest("llm", IMAGE, choices=Choices.of(task, "", options)))


def test_a_task_is_part_of_the_version_and_needs_new_workers():
    app, engine = container_version(plan(), None), container_version(plan("chat,rerank", batch_requests=64), None)
    assert engine.run_files.launch.engine == Engine(("text-generation", "text-ranking"), batch_requests=64)
    assert (app.run_files.launch.engine, app.machine_version, engine.machine_version) == (None, 9, 10)
    assert len({version_fingerprint(one, "") for one in (plan(), plan("chat"), plan("chat", model="a"))}) == 3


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
