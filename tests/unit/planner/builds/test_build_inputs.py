"""`--target`, `--build-arg` and the arguments after `--`, from the command line to a redeploy."""

from __future__ import annotations

import shlex
from dataclasses import replace

import click
import pytest

from idunno import InvalidArgument
from idunno.cli.commands.deploy import deploy
from idunno.features.trial.cli import _split_words, try_
from idunno.models.hosted.access import Access
from idunno.models.kinds.launch import Entry
from idunno.planner.builds.redeploy import kept_options, with_foreign_code
from idunno.planner.builds.versions import container_version
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.recipes import Recipe, of_dockerfile
from tests.unit.planner.builds.support import FLASK, plan_of, version_of

STAGES = """ARG PYTHON=3.11
FROM node AS page
WORKDIR /page
ENV OF=page
VOLUME /cache
COPY page .
FROM python:$PYTHON AS Base
ARG MODEL=tiny TOKEN SIZE
ENV MODEL=$MODEL
CMD ["python"]
FROM base AS cpu
COPY --from=PAGE /page /page
VOLUME /data/$TOKEN/$SIZE
ENTRYPOINT ["serve"]
FROM BASE AS gpu
CMD ["--gpu"]
ENTRYPOINT ["serve-gpu"]
"""
FILES = {"Dockerfile": STAGES}


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_stage_inherits_only_from_its_base():
    cpu = of_dockerfile("", STAGES, Recipe("", "service", build_target="CPU", build_arguments={"MODEL": "big"}))
    assert (cpu.base, cpu.workdir, cpu.env) == ("python:3.11", "/", {"MODEL": "big"})
    assert (cpu.entrypoint, cpu.command, cpu.copies) == (("serve",), (), [("page", "/page")])
    gpu = of_dockerfile("", STAGES)
    assert (gpu.command, gpu.volumes, gpu.copies) == (("--gpu",), [], [])


@pytest.mark.parametrize("last", ["FROM a-$TARGETARCH", "FROM b\nCOPY --from=0 / /", "FROM b\nRUN --mount=from=a-x c"])
def test_the_steps_of_a_needed_stage_count(last):
    assert ("make",) in of_dockerfile("", f"FROM base AS a-x\nRUN make\n{last}").build_steps


def test_options_override_compose_and_bring_the_command_of_their_stage():
    compose = "services: {web: {build: {context: ., target: gpu, args: [MODEL=a, SIZE=b]}}}"
    plan = plan_of(FILES | {"compose.yaml": compose}, target="cpu", build_args={"MODEL": "c"}, arguments=("$A", ""))
    assert plan.build.inputs.flags(STAGES) == ["--build-arg=MODEL=c", "--build-arg=SIZE=b", "--target=cpu"]
    assert container_version(plan, None).run_files.launch.container.command == ("serve", "$A", "")


def test_the_digest_follows_values_and_not_their_order(monkeypatch):
    def digest(target="", **build_args):
        return plan_of(FILES, target=target, build_args=build_args).build.digest()

    monkeypatch.setenv("MODEL", "a")
    assert digest(MODEL=None, SIZE="b") == digest(SIZE="b", MODEL="a")
    assert len({digest(), digest("cpu"), digest(MODEL="a"), digest(MODEL="")}) == 4


def test_private_values_reach_only_the_engine(monkeypatch):
    monkeypatch.setenv("SIZE", "hunter3")
    plan = plan_of(FILES, target="cpu", build_args={"TOKEN": "hunter2", "SIZE": None})
    version, flags = container_version(plan, None), " ".join(plan.build.inputs.flags(STAGES))
    assert flags.count("hunter") == 2
    shown = version.files[-1].content, version.warnings, plan.options.deploy_command(), plan.build.masked(flags)
    assert "hunter" not in str(shown)
    assert plan_of(FILES, build_args={"TOKEN": "ab" * 2000}).build.masked(f"cut: {'ab' * 900}") == "cut: ***"


@pytest.mark.parametrize(
    ("text", "options", "named"),
    [
        (STAGES, {"target": "tpu"}, "page, Base, cpu, gpu"),
        ("ARG BASE\nFROM $BASE", {}, "--build-arg BASE="),
        ("ARG V\nFROM python:${V}-slim AS a\nFROM a", {}, "--build-arg V="),
        ("ARG V\nFROM b AS a-x\nFROM a-$V", {}, "--build-arg V="),
        (STAGES, {"command": "--size 1"}, " -- --size 1$"),
        (STAGES, {"command": "a", "arguments": ("b",)}, "--command"),
        (STAGES, {"arguments": (1,)}, "text"),
        (STAGES, {"build_args": {"SIZE": 1}}, "SIZE"),
        (STAGES, {"build_args": {"": "a"}}, "name"),
        (STAGES, {"path": "image:a", "target": "cpu"}, "--target"),
        ("", {"build_args": {"A": "b"}}, "--build-arg"),
        ("", {"arguments": ("a",)}, "--command"),
    ],
)
def test_what_cannot_work_is_refused(text, options, named):
    with pytest.raises(InvalidArgument, match=named):
        plan_of({"Dockerfile": text} if text else {"app.py": FLASK}, **options)


@pytest.mark.parametrize("image", ["${A}python", "python:3$A", "${A:-b}", "${A:+$A/}b", "b:$TARGETARCH", "$A\nFROM b"])
def test_an_unset_argument_may_be_harmless(image):
    assert not plan_of({"Dockerfile": f"ARG A TARGETARCH\nFROM {image}"}).build.warnings


def test_what_has_no_effect_gets_a_warning():
    build_args = {"MODLE": "a", "SIZE": None, "no_proxy": "b"}
    version = version_of({"Dockerfile": f"{STAGES}ENTRYPOINT serve"}, build_args=build_args, arguments=("a",))
    for named, warning in zip(["`--`", "SIZE", "MODLE"], version.warnings, strict=True):
        assert named in warning


def test_a_redeploy_takes_private_values_from_the_environment_again(monkeypatch):
    monkeypatch.setenv("TOKEN", "hunter2")
    options = {"target": "cpu", "build_args": {"MODEL": "a", "SIZE": "b", "TOKEN": None}, "arguments": ("-x", "a b")}
    old = Entry(launch=version_of(FILES, **options).run_files.launch)
    kept = kept_options(ProjectOptions(path=".", build_args={"SIZE": "c"}), old, (), in_container=True)
    assert (kept.target, kept.build_args, kept.arguments) == (
        "cpu",
        {"MODEL": "a", "SIZE": "c", "TOKEN": None},
        ("-x", "a b"),
    )
    assert not kept_options(ProjectOptions(path=".", command="a"), old, (), in_container=True).arguments

    monkeypatch.delenv("TOKEN")
    with pytest.raises(InvalidArgument, match="--build-arg TOKEN"):
        kept_options(ProjectOptions(path="."), old, (), in_container=True)


def test_the_arguments_of_another_user_are_code():
    given = ProjectOptions(path=".")
    assert with_foreign_code(given, replace(given, arguments=("a",)), is_from_peer=True).has_foreign_code
    with pytest.raises(InvalidArgument, match="--build-arg A=b"):
        with_foreign_code(given, replace(given, build_args={"A": "b"}), is_from_peer=True)


def test_a_printed_command_gives_the_same_options():
    given = {"target": "a", "build_args": {"B": "c=d", "E": None, "F": ""}, "arguments": ("--help", "--", "g h", "")}
    line = ProjectOptions(path=".", fetch=True, reset=True, access=Access(ports=(1,)), **given).deploy_command()
    params = deploy.make_context("deploy", shlex.split(line)[2:]).params
    assert {name: params[name] for name in given} == given


@pytest.mark.parametrize("line", ["-- m -p", "m -- -p"])
def test_the_separator_may_precede_the_name_or_path(line):
    params = deploy.make_context("deploy", line.split()).params
    assert (params["name"], params["path"], params["arguments"]) == ("m", "-p", ())


@pytest.mark.parametrize("line", ["m p stray", "m p stray -- a"])
def test_a_stray_word_is_wrong_usage(line):
    with pytest.raises(click.UsageError, match="stray"):
        deploy.make_context("deploy", line.split())


@pytest.mark.parametrize(
    ("line", "inputs", "arguments"),
    [
        (". 1 -- -5 --a", "1 -5 --a", ""),
        ("image:a --route /p -- -5", "-5", ""),
        ("image:a --route /p {} -- serve --size 1", "{}", "serve --size 1"),
        (". --container -- serve", "", "serve"),
    ],
)
def test_a_trial_tells_inputs_from_arguments(line, inputs, arguments):
    with try_.make_context("try", line.split()) as context:
        parts = _split_words(context.params["data"], context.params["path"], context.params, "")
    assert list(map(" ".join, parts)) == [inputs, arguments]
