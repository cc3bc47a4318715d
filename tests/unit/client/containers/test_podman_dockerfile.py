"""Which steps Podman may take from its cache. tests/containers has the real builds."""

from __future__ import annotations

import re

import pytest

from idunno.client.containers.podman_dockerfile import CACHE_KEY, for_podman
from idunno.planner.builds.context import BuildContext
from tests.containers.engine import write_files


@pytest.fixture
def adapted(tmp_path):
    def text_of(text, files=None, **arguments):
        write_files(tmp_path, files or {})
        context = BuildContext(tmp_path, {name: (tmp_path / name).stat() for name in files or ()})
        return for_podman(text, arguments, context)

    return text_of


def keys(text):
    return re.findall(f"{CACHE_KEY}.*", text)


@pytest.mark.parametrize(
    "steps",
    [
        "ENV B=$A",
        "env B=1 \\\r\n# why\r\n\r\n  C=${A:-x}",
        "ARG B=models/$A\nWORKDIR $B",
        "COPY a /$A",
        "RUN echo 'a <<B' $((1<<C))\nUSER $A",
        "RUN cat <<END >/a\nARG\nEND\nEXPOSE $A",
    ],
)
def test_a_step_has_a_key_for_each_value_of_its_arguments(adapted, steps):
    start = "ARG A=one\nFROM base\nARG A\nARG OTHER\nRUN install\n"
    text = start + steps
    variants = [adapted(text), adapted(text, A="two"), adapted(text, A=""), adapted(text.replace("one", "three"))]
    assert len({key for variant in variants for key in keys(variant)}) == len(variants)
    assert adapted(text, OTHER="1") == adapted(text)
    assert adapted(text).startswith(start)
    assert re.sub(f"ARG {CACHE_KEY}.*\n", "", adapted(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        "ARG A\nFROM $A\nENV PATH=/a:$PATH\n# $A\nRUN --mount=type=cache,target=/c install --link",
        "FROM a\nARG A\nRUN true && \\\n  env B=$A make \\",
        "# escape=`\nFROM a\nARG A\nRUN true && `\n  env B=$A make",
        "FROM a\nARG A\nRUN <<-'END'\nenv B=$A make\nCOPY --link a b\n\tEND\n",
    ],
)
def test_other_steps_stay_as_they_are(adapted, text):
    assert adapted(text, A="1") == text


@pytest.mark.parametrize(
    "steps",
    [
        "RUN --mount=type=cache,target=/c \\\n --mount=type=bind,source=./uv.lock,target=uv.lock uv sync",
        "COPY uv.* /\nFROM base\nRUN --mount=from=first,target=/m install\nCOPY . .",
        "RUN --mount=src=uv.lock,target=/l build\nFROM base\nRUN --mount=from=first,target=/m install",
    ],
)
def test_a_mount_depends_only_on_its_files(adapted, steps):
    text, files = f"FROM base AS first\n{steps}", {"uv.lock": "1", "app.py": "1"}
    before = keys(adapted(text, files))
    assert keys(adapted(text, files | {"app.py": "22"})) == before
    assert keys(adapted(text, files | {"uv.lock": "22"}))[-1] != before[-1]


def test_a_linked_copy_becomes_a_plain_one(adapted):
    assert adapted("COPY --link=true --chown=1 a b").split() == ["COPY", "--chown=1", "a", "b"]
