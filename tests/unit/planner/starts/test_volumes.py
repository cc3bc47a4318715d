"""Declared volumes and changed files lead to the command that keeps them."""

import pytest

from idunno.models.findings import Gain, Remedy
from idunno.models.hosted.config import ModelConfig
from idunno.planner.runs.supplied import unsupplied
from idunno.planner.starts.volumes import unmounted

FILES = ["src/app.py", "weights/best.pt", "data/seed.csv"]


def remedies(volume, *, in_container):
    return [one.remedy for one in unmounted("compose.yml", volume, "/app", FILES, in_container=in_container)]


CONTAINER, WARNING = Remedy(container=Gain.VOLUME_PATH), Remedy()
HUB = "/root/.cache/huggingface"


@pytest.mark.parametrize(
    ("volume", "in_sandbox", "in_container"),
    [
        ("/app/data/", None, None),
        ("/data", CONTAINER, None),
        ("/app/node_modules", None, None),
        ("./app.db:/app/app.db:rw", None, None),
        ("./data:/app/data", None, None),
        ("$(pwd)/data:/app/data", None, None),
        ("./rows:/rows", CONTAINER, None),
        ("./data:/data", CONTAINER, WARNING),
        ("./weights:/weights", WARNING, WARNING),
        ("./data:/app/data:ro", WARNING, WARNING),
        ("./.env:/app/.env", WARNING, WARNING),
        (f"./hub:{HUB}", None, Remedy(fetch=True)),
        ("index:/index", CONTAINER, Remedy(volumes=("/index",))),
        ("store:/root/.store", Remedy(volumes=("~/.store",)), Remedy(volumes=("/root/.store",))),
        (f"hub:{HUB}", None, Remedy(volumes=(HUB,), fetch=True)),
        ("pip:/root/.cache/pip", None, None),
        ("code:/app/src", None, None),
    ],
)
def test_only_a_named_volume_with_data_is_translated(volume, in_sandbox, in_container):
    assert remedies(volume, in_container=False) == ([in_sandbox] if in_sandbox else [])
    assert remedies(volume, in_container=True) == ([in_container] if in_container else [])


@pytest.mark.parametrize(("path", "remains"), [("weights", False), ("/app/weights", False), ("data", True)])
def test_a_volume_that_is_set_without_advice_ends_its_warning(path, remains):
    (finding,) = unmounted("compose.yml", "./weights:/app/weights", "/app", FILES, in_container=True)
    assert bool(unsupplied([finding.public], ModelConfig(volumes=(path,)))) == remains


def test_the_warning_has_the_name_and_ends_with_either_spelling():
    lines = list(unmounted("compose.yml", "rows:/app/data", "/app", FILES, in_container=True))
    assert "`idunno config rag --volume data`" in unsupplied(lines, ModelConfig(volumes=("other",)), "rag")[0].text
    for path in ("data", "/app/data"):
        assert not unsupplied(lines, ModelConfig(volumes=(path,)))
