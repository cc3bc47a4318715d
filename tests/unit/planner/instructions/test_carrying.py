"""What the printed command takes from a project's `docker` lines."""

import pytest

from tests.unit.planner.advice.support import (
    IMAGE,
    SERVER,
    _without_a_cluster,  # noqa: F401 - a fixture
    arguments,
    first_deploy,
    printed,
    readme,
    report,
    values,
    volumes,
)
from tests.unit.planner.builds.support import version_of

RUN = "docker run -p 8000:8000"
OWN = "ghcr.io/acme/polyglot"
STAGES = IMAGE.replace("slim", "slim AS small\nARG VOICE=en\nARG HF_TOKEN") + "FROM small AS full\n"


@pytest.mark.parametrize("flags", [(), ("--container",)])
def test_a_run_line_carries_over(flags):
    text = report(SERVER | readme(f"{RUN} -e VOICE=de -v notes:/data {OWN}:latest --threads 4"), *flags)
    [words] = printed("deploy", text)
    assert (values("--env", words), arguments(words), volumes(text)) == (["VOICE=de"], ["--threads", "4"], ["/data"])


def test_a_variable_alone_gets_a_command():
    assert values("--env", first_deploy(SERVER | readme(f"{RUN} -e VOICE=de {OWN}"), "--container")) == ["VOICE=de"]


def test_the_printed_command_needs_no_other():
    words = first_deploy(SERVER | readme(f"{RUN} -e VOICE=de {OWN} --threads 4"))
    assert not printed("deploy", report({}, *words[1:]))


def test_a_line_is_never_applied_unasked():
    launch = version_of(SERVER | readme(f"{RUN} -e VOICE=de {OWN} --preload")).run_files.launch
    assert "VOICE" not in repr(launch)
    assert "--preload" not in repr(launch)


def test_the_users_options_win():
    files = SERVER | readme(f"{RUN} -e VOICE=de -e SPEED=2 {OWN} --threads 4")
    words = first_deploy(files, "--container", "--env", "VOICE=fr", "--", "--preload")
    assert (sorted(values("--env", words)), arguments(words)) == (["SPEED=2", "VOICE=fr"], ["--preload"])


def test_an_entry_point_becomes_the_command():
    words = first_deploy(SERVER | readme(f"{RUN} --entrypoint flask {OWN} run"))
    assert (values("--command", words), arguments(words)) == (["flask run"], [])


@pytest.mark.parametrize(
    "other",
    [
        f"{RUN} --gpus all {OWN} --threads 1",
        f"{RUN} {OWN}:cuda12 --threads 1",
        f"{RUN} -it {OWN} /bin/bash",
        f"docker run {OWN} --help",
        f"{RUN} redis:7 --save 60",
    ],
)
def test_the_line_that_serves_on_cpus_is_chosen(other):
    assert arguments(first_deploy(SERVER | readme(other, f"{RUN} {OWN} --threads 4"))) == ["--threads", "4"]


def test_a_name_within_another_word_is_not_the_projects():
    files = SERVER | {"README.md": f"# RAG\n\n    {RUN} acme/storage --buckets 4\n"}
    assert not arguments(first_deploy(files))


def test_the_readme_wins_over_a_script():
    files = SERVER | readme(f"{RUN} {OWN} --preload") | {"dev.sh": f"{RUN} {OWN}:cpu --reload\n"}
    assert arguments(first_deploy(files)) == ["--preload"]


def test_a_line_for_gpus_still_names_the_volumes():
    text = report(SERVER | readme(f"{RUN} --gpus all -e DEVICE=cuda -v notes:/data {OWN} --device cuda"))
    assert (printed("deploy", text), volumes(text)) == ([[".", "--container"]], ["/data"])


@pytest.mark.parametrize(
    "rest",
    [
        f"-e API_KEY=hunter2 {OWN}",
        f"-e DB=postgres://ann:hunter2@db/a {OWN}",
        f"-e VOICE -e MODEL=<name> -e SIZE=$VOICE {OWN}",
        f"-e BACKEND=https://example.com {OWN}",
        f"--env-file .env {OWN}",
        f"{OWN} --api-key hunter2",
        f"{OWN} --model <name>",
    ],
)
def test_credentials_and_placeholders_get_only_a_warning(rest, monkeypatch):
    monkeypatch.setenv("VOICE", "hunter2")
    text = report(SERVER | readme(f"{RUN} {rest}"))
    assert printed("deploy", text) == [[".", "--container"]]
    assert "warning: README.md" in text
    assert "hunter2" not in text


def test_a_declared_cache_is_a_volume_that_fetch_fills():
    text = report(SERVER | readme(f"{RUN} -v ~/.cache/huggingface:/root/.cache/huggingface {OWN}"))
    assert volumes(text) == ["/root/.cache/huggingface"]
    assert "--fetch" in printed("deploy", text)[0]


@pytest.mark.parametrize("mount", ["$PWD:/app", "./a.yaml:/app/a.yaml", "voices:/data:ro", "pip:/root/.cache/pip"])
def test_other_mounts_are_no_volumes(mount):
    assert not volumes(report(SERVER | readme(f"{RUN} -v {mount} {OWN}")))


def test_a_build_line_carries_over():
    build = "docker build -t mine --target small --build-arg VOICE=de --build-arg HF_TOKEN=abc --build-arg OLD=1 ."
    words = first_deploy(SERVER | {"Dockerfile": STAGES} | readme(build, f"{RUN} mine --preload"))
    assert (values("--target", words), values("--build-arg", words)) == (["small"], ["VOICE=de"])
    assert arguments(words) == ["--preload"]


def test_the_build_of_a_variant_does_not():
    lines = readme(f"{RUN} {OWN}", "docker build -t german --build-arg VOICE=de .")
    assert first_deploy(SERVER | {"Dockerfile": STAGES} | lines) == [".", "--container"]
