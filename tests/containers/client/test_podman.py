"""Podman builds what Docker would. A registry on loopback stands in for Docker Hub."""

from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from tests.containers.client.making import make
from tests.containers.engine import write_files

UNIQUE = "RUN cat /proc/sys/kernel/random/uuid > /step\n"


@pytest.fixture
def build(tmp_path):
    def image_of(dockerfile, **arguments):
        return make(write_files(tmp_path, {"Dockerfile": dockerfile}), **arguments)

    return image_of


@pytest.fixture
def value_in(engine):
    return lambda image: engine.podman("run", "--rm", image.id, "cat", "/value").strip()


@pytest.fixture
def publish(engine, registry, tmp_path_factory, monkeypatch):
    """Pushes an image to the stand-in, and returns its digest. The engine does not keep it."""
    folder = tmp_path_factory.mktemp("hub")
    hub = f'[[registry]]\nprefix = "docker.io"\nlocation = "{registry}/hub"\ninsecure = true\n'
    aliases = f'[aliases]\n"owner/aliased" = "{registry}/own/aliased"\n'
    (folder / "registries.conf").write_text((engine.folder / "registries.conf").read_text() + hub + aliases)
    monkeypatch.setenv("CONTAINERS_REGISTRIES_CONF", str(folder / "registries.conf"))

    def push(name):
        tag = engine.build("localhost/pushed", "FROM busybox\nCOPY value /", {"value": name})
        engine.podman("push", "--digestfile", folder / "digest", tag, f"{registry}/{name}")
        engine.podman("rmi", tag)
        return (folder / "digest").read_text()

    return push


@pytest.mark.core
def test_an_argument_reuses_no_step_of_the_users_own_build(build, engine):
    dockerfile = "FROM busybox\nARG MODEL=small\nENV MODEL=$MODEL\n"
    engine.build("localhost/own", dockerfile)
    assert "MODEL=large" in build(dockerfile, MODEL="large").config.env


@pytest.mark.parametrize(
    "steps",
    [
        "ARG A=one\nENV B=$A\nRUN echo $B > /value",
        "ARG A\nRUN echo $A > /a\nFROM busybox\nRUN --mount=type=bind,from=first,target=/m cp /m/a /value",
    ],
)
def test_only_a_changed_argument_repeats_its_steps(build, value_in, steps):
    dockerfile = f"ARG A=one\nFROM busybox AS first\n{UNIQUE}{steps}\n"
    first, second = build(dockerfile), build(dockerfile, A="two")
    assert value_in(second) == "two"
    assert build(dockerfile, A="two").id == second.id
    assert (first.layers[1].digest == second.layers[1].digest) or "--mount" in steps
    assert value_in(build(dockerfile)) == "one"
    assert value_in(build(dockerfile.replace("A=one", "A=three"))) == "three"
    assert "idunno" not in str(second.config)


def test_a_changed_file_repeats_the_step_that_mounts_it(build, value_in, tmp_path):
    dockerfile = "FROM busybox\nRUN --mount=type=bind,source=uv.lock,target=/lock cp /lock /value\n"
    for content in ("one", "two"):
        write_files(tmp_path, {"uv.lock": content})
        assert value_in(build(dockerfile)) == content


@pytest.mark.parametrize(
    ("name", "dockerfile"),
    [
        ("owner/base:1", "FROM owner/base:1"),
        ("library/official", "FROM official"),
        ("owner/argument", "ARG BASE=owner/argument\nFROM owner/unused AS gpu\nFROM $BASE"),
        ("owner/pinned:1", "FROM owner/pinned:1@DIGEST"),
        ("owner/copied", "FROM busybox\nCOPY --link --from=owner/copied /value /"),
        ("owner/mounted", "FROM busybox\nRUN --mount=type=bind,from=owner/mounted,target=/m cp /m/value /"),
    ],
)
def test_a_short_name_means_docker_hub(build, publish, value_in, name, dockerfile):
    digest = publish(f"hub/{name}")
    assert value_in(build(dockerfile.replace("DIGEST", digest) + "\nUSER 1\n")) == f"hub/{name}"


def test_a_base_for_another_architecture_is_found_too(engine, publish, registry, tmp_path):
    write_files(tmp_path, {"Dockerfile": "FROM scratch\nCOPY Dockerfile /"})
    engine.podman("build", "--arch", "s390x", "--tag", "localhost/pushed", tmp_path)
    engine.podman("push", "localhost/pushed", f"{registry}/hub/owner/foreign")
    assert make(write_files(tmp_path, {"Dockerfile": "FROM owner/foreign\nUSER 1"}), "s390x").architecture == "s390x"


def test_a_local_image_or_an_alias_comes_before_docker_hub(build, engine, publish, value_in):
    for name in ("hub/owner/served", "hub/owner/aliased", "own/aliased", "hub/owner/local"):
        publish(name)
    engine.build("owner/local", "FROM busybox\nCOPY value /", {"value": "local"})
    for name, value in {"served": "hub/owner/served", "aliased": "own/aliased", "local": "local"}.items():
        assert value_in(make(f"image:owner/{name}")) == value_in(build(f"FROM owner/{name}\nUSER 1")) == value
    with pytest.raises(InvalidArgument, match=r"docker\.io/owner/absent"):
        build("FROM owner/absent")


@pytest.mark.parametrize(
    "step", ["COPY --exclude=a . /", "ADD --future . /", "RUN --future true", "RUN --mount=type=secret,id=a,env=A true"]
)
def test_an_unknown_option_builds_or_leads_to_docker(build, step):
    try:
        build(f"FROM busybox\n{step}")
    except InvalidArgument as error:
        assert "IDUNNO_ENGINE=docker" in str(error)  # noqa: PT017
