"""A container with a task, whose engine is a mock."""

import itertools
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pandas as pd
import pytest
import requests

from tests.cluster.harness import until
from tests.containers.engine import small_python_image, write_files
from tests.support import samples

SERVER = Path(samples.__file__).with_name("engine_server.py").read_text()
CALLER = {
    "Dockerfile": "FROM busybox\nCOPY . /page\nCMD chmod +x /page/cgi-bin/* && exec httpd -f -p 5000 -h /page\n",
    "cgi-bin/chat": """#!/bin/sh
printf "Content-Type: text/plain\\r\\n\\r\\n"
wget -qO- --header 'Content-Type: application/json' http://linked:80/v1/chat/completions \\
  --post-data '{"model": "linked", "messages": [{"role": "user", "content": "over a link"}]}'
wget -qO- http://linked:80/facts
""",
}


@pytest.fixture
def project(tmp_path):
    dockerfile = f"FROM {small_python_image()}\nCOPY server.py .\nCMD python server.py; exit $?\n"
    return write_files(tmp_path / "project", {"Dockerfile": dockerfile, "server.py": SERVER})


def chat(gateway, model, *said, timeout_s=60, **fields):
    messages = [{"role": ("user", "assistant")[at % 2], "content": text} for at, text in enumerate(said)]
    body = {"model": model, "messages": messages, **fields}
    return requests.post(f"{gateway}/v1/chat/completions", json=body, timeout=timeout_s)


def text_of(response):
    assert response.ok, response.text
    return response.json()["choices"][0]["message"]["content"]


def facts(gateway, model):
    return requests.get(f"{gateway}/web/{model}/facts", timeout=60).json()


@pytest.mark.core
def test_an_engine_serves_chats_and_jobs_by_its_name(cluster, client, gateway, project, tmp_path):
    client.set_secret("ENGINE_KEY", "only-for-this-test")
    client.set_config("mock", secrets=["ENGINE_KEY"], env={"LOADING": "503"})
    client.deploy("mock", project, container=True, task="chat", options={"key_env": "ENGINE_KEY", "batch_requests": 2})
    assert text_of(chat(gateway, "mock", "one two three", max_completion_tokens=2)) == "ONE TWO"
    assert '"content":"TWO "' in chat(gateway, "mock", "one two", stream=True).text
    assert "mock" in [one["id"] for one in requests.get(f"{gateway}/v1/models", timeout=60).json()["data"]]
    with pytest.raises(requests.Timeout):
        chat(gateway, "mock", "endless", timeout_s=0.5)
    until(lambda: facts(gateway, "mock")["left"], "the engine's loss of its client")

    # A task has 16 rows. The last of each is answered only when the next task has begun.
    prompts = [f"after {row + 1}" if row in (15, 31, 47) else str(row) for row in range(64)]
    table, answers = tmp_path / "prompts.parquet", tmp_path / "answers.parquet"
    pd.DataFrame({"prompt": prompts}).to_parquet(table)
    cluster.command("infer", "mock", str(table), "--output", str(answers), "--param", "max_tokens=1")
    assert pd.read_parquet(answers)["text"].tolist() == [one.split()[0].upper() for one in prompts]
    seen = facts(gateway, "mock")
    assert (sorted(seen["prompts"][-64:]), seen["peak"]) == (sorted(prompts), 2)

    with ThreadPoolExecutor() as threads:
        interrupted = threads.submit(chat, gateway, "mock", "after the restart")
        until(lambda: facts(gateway, "mock")["open"], "the request")
        requests.get(f"{gateway}/web/mock/kill", timeout=60)
        assert text_of(chat(gateway, "mock", "the restart")) == "THE RESTART"
        assert text_of(interrupted.result()) == "AFTER THE RESTART"
    client.undeploy("mock")


@pytest.mark.parametrize("ending", ["kill", "fail"])
def test_a_job_outlasts_its_engine(cluster, client, gateway, project, ending):
    client.deploy("dies", project, container=True, task="chat", options={"batch_requests": 2})
    prompts = ["after the restart" if row == 20 else str(row) for row in range(48)]
    job = client.infer("dies", prompts)
    until(lambda: "after the restart" in facts(gateway, "dies")["prompts"], "the second task")
    requests.get(f"{gateway}/web/dies/{ending}", timeout=60)
    assert text_of(chat(gateway, "dies", "the restart")) == "THE RESTART"
    assert [one["output"]["text"] for one in job.results()] == [one.upper() for one in prompts]
    client.undeploy("dies")


def test_an_engine_with_a_network_may_have_a_shadow(client, gateway, project):
    client.set_config("shadowed", network=[443])
    client.deploy("shadowed", project, container=True, task="chat")
    assert client.deploy("shadowed", project, env={"A": "b"}, shadow=True).version == 2
    assert text_of(chat(gateway, "shadowed", "still here")) == "STILL HERE"
    client.undeploy("shadowed")


def test_a_long_answer_needs_no_stream(client, gateway, project):
    client.deploy("slow", project, container=True, task="chat")
    assert text_of(chat(gateway, "slow", "sleep 35")) == "SLEEP 35"
    client.undeploy("slow")


def test_replicas_share_the_conversations_and_keep_each(client, gateway, project):
    client.deploy("two", project, container=True, task="chat", workers=2)

    def engines_of(number):
        turns = [f"conversation {number}", "an answer", "more", "an answer", "more"]
        return frozenset(chat(gateway, "two", *turns[:count]).json()["id"] for count in (1, 3, 5))

    numbers = itertools.count()
    until(lambda: engines_of(next(numbers)) != engines_of(next(numbers)), "the link between the gateways")
    found = [engines_of(next(numbers)) for _ in range(12)]
    assert (set(map(len, found)), len(set(found))) == ({1}, 2)
    client.undeploy("two")


def test_a_redeploy_and_an_export_keep_the_task(cluster, client, gateway, project, tmp_path):
    client.deploy("vectors", project, container=True, task="embeddings", options={"batch_requests": 3})
    assert client.predict("vectors", ["a", "abc"]).outputs == [[1, 1], [3, 1]]
    (project / "server.py").write_text(SERVER + "# changed\n")
    assert client.deploy("vectors", project).replay.rows
    file = tmp_path / "cluster.toml"
    cluster.command("export", str(file), "--models", str(tmp_path / "models"))
    assert "vectors" not in cluster.command("apply", str(file), "--dry-run")
    client.undeploy("vectors")
    cluster.command("apply", str(file), "--yes")
    assert "--task embeddings --option batch_requests=3" in cluster.command("models", "vectors")
    body = {"model": "vectors", "input": ["ab"]}
    assert requests.post(f"{gateway}/v1/embeddings", json=body, timeout=60).json()["data"][0]["embedding"] == [2, 1]
    client.undeploy("vectors")


def test_a_dataset_and_a_link_reach_the_engine(cluster, client, gateway, project, busybox, tmp_path):
    client.deploy("linked", project, container=True, task="chat", options={"batch_requests": 2})
    prompts = [f"prompt {row}" for row in range(40)]
    pd.DataFrame({"prompt": prompts}).to_parquet(tmp_path / "prompts.parquet")
    cluster.command("put", str(tmp_path / "prompts.parquet"), "prompts/first.parquet")
    cluster.command("infer", "linked", "sdfs:prompts/", "--output", "sdfs:answers/")
    cluster.command("get", "answers/", str(tmp_path / "answers"))
    assert sorted(pd.read_parquet(tmp_path / "answers")["text"]) == sorted(one.upper() for one in prompts)

    client.set_config("linking", links=["linked:80"])
    client.deploy("linking", write_files(tmp_path / "caller", CALLER), container=True)
    called = requests.get(f"{gateway}/web/linking/cgi-bin/chat", timeout=60).text
    assert "OVER A LINK" in called
    assert facts(gateway, "linked")["id"] in called
    client.undeploy("linking")
    client.undeploy("linked")


def test_a_trial_answers_a_prompt(cluster, project):
    assert "A TRIAL" in cluster.command("try", str(project), "a trial", "--container", "--task", "chat", timeout_s=300)


def test_a_redeploy_warns_of_a_model_that_may_be_left_in_the_cache(cluster, client, project):
    def said(*options):
        done = cluster.run("deploy", "cached", str(project), "--container", "--task", "chat", *options)
        assert "serves the model maker/tiny" in done.stderr, done.stderr
        return done.stderr

    client.set_config("cached", cache_dirs=["/models"])
    assert "--option model" not in said("--env", "MODEL=maker/tiny")
    assert "--option model" not in said("--env", "MODEL=maker/tiny", "--env", "FAST=1")
    assert "--option model" in said("--env", "MODEL=maker/large")
    assert "may have found" not in said("--option", "model=maker/tiny")
    client.undeploy("cached")
