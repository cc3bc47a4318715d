"""The `docker` lines of READMEs, scripts and Makefiles."""

import random

import pytest

from idunno.planner.instructions.lines import LINES_MAX, is_literal, lines_in
from idunno.planner.starts.hardware import Hardware


def last_line(text):
    return lines_in("README.md", text)[-1]


@pytest.mark.parametrize(
    "text",
    [
        "$ sudo docker run --rm -it -p 80:80 acme/tts --size small",
        "podman container run -dp 80:80 --name=tts --restart unless-stopped acme/tts --size 'small'",
        "docker run -t -p80:80 --pull always acme/tts --size small",
        "docker run --net=host acme/tts --size small",
        "docker run -dP acme/tts --size small",
        "docker run -itp80:80 acme/tts --size small",
        "docker run \\\n  -p 80:80 \\ \n  acme/tts \\\n  --size small",
        "docker run \\\r\n  -p 80:80 acme/tts --size small\r\n",
        "docker run \\\n  -p 80:80 \\  # the API\n  acme/tts --size small",
        "> docker run \\\n>   -p 80:80 acme/tts \\\n>   --size small",
        "docker run -p 80:80 acme/tts `\n  --size small",
        "docker run -p 80:80 acme/tts ^\n  --size small",
        "Start it with `docker run -p 80:80 acme/tts --size small`, and wait.",
        "Run `docker build -t acme/tts .` and then `docker run -p 80:80 acme/tts --size small`.",
        "<code>docker run -p 80:80 acme/tts --size small</code>",
        "| CPU | docker run -p 80:80 acme/tts --size small | slow |",
        "docker run -p 80:80 acme/tts --size small  # it's slow",
        "docker run -p 80:80 acme/tts --size small > log 2>&1 &",
        "docker run -p 80:80 acme/tts --size small &>log",
        "docker run -p 80:80 acme/tts --size small; echo done",
        "docker build . && docker run -p 80:80 acme/tts --size small",
        "sudo docker build . && sudo docker run -p 80:80 acme/tts --size small",
        "docker build . && \\\n  docker run -p 80:80 acme/tts --size small",
        "docker run [--gpus all] -p <your port>:80 -u $(id -u) acme/tts --size small [OPTIONS]",
        "export size=small # or large\ndocker run -p 80:80 acme/tts --size $size",
        "IMAGE ?= acme/tts\nrun:\n\t@docker run -p 80:80 $(IMAGE) --size ${SIZE:-small}",
    ],
)
def test_ways_to_write_a_run(text):
    line = last_line(text)
    assert (line.image, line.arguments, line.publishes) == ("acme/tts", ("--size", "small"), True)


def test_options_end_at_the_image():
    line = last_line("docker run -e A=b=c --env B --entrypoint serve --env-file .env tts -p 80 -e C=d --device cpu")
    assert (line.env, line.entrypoint, line.unapplied) == ({"A": "b=c", "B": ""}, ("serve",), ("--env-file",))
    assert (line.publishes, line.device) == (False, Hardware.UNSTATED)


@pytest.mark.parametrize("argument", ["a; b", "a && b", '{"sizes": [1, 2] }', "#general"])
def test_a_quoted_argument_stays_whole(argument):
    assert last_line(f"docker run tts --with '{argument}'").arguments == ("--with", argument)


@pytest.mark.parametrize(
    ("option", "volume"),
    [
        ('-v "$(pwd)/data":/data', "./data:/data"),
        ("-v `pwd`/data:/data", "./data:/data"),
        ("--volume=${PWD}/data:/data:ro", "./data:/data:ro"),
        ("--mount type=volume,src=voices,dst=/data,readonly", "voices:/data:ro"),
    ],
)
def test_volumes(option, volume):
    assert last_line(f"docker run {option} tts").volumes == (volume,)


@pytest.mark.parametrize("value", ["<model id>", "$MODEL", "{model}", "/path/to/model", "YOUR_MODEL", "..."])
def test_a_placeholder_is_not_literal(value):
    assert not is_literal(" ".join(last_line(f"docker run tts --model {value}").arguments))


def test_a_build():
    line = last_line("docker buildx build --pull -t a --tag=b . -f ops/Dockerfile --target cpu --build-arg V='x y'")
    assert (line.file, line.context, line.tags) == ("ops/Dockerfile", ".", ("a", "b"))
    assert (line.target, line.arguments) == ("cpu", {"V": "x y"})


@pytest.mark.parametrize("text", ["# docker run -p 80:80 tts", "Use `docker run`.", "docker compose run tts"])
def test_other_lines_are_skipped(text):
    assert not lines_in("README.md", text)


def test_any_text_gives_a_bounded_list():
    rng = random.Random(1)
    parts = ["docker run ", "docker build ", "-v ", "-e", "--mount ", "A=", "$A", *" \n\\'\"`$(){}[]<>=:;&#-."]
    for _ in range(500):
        lines_in("README.md", "".join(rng.choices(parts, k=30)))
    assert len(lines_in("README.md", "docker run tts\n" * 2 * LINES_MAX)) == LINES_MAX
