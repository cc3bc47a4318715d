"""The verdicts of `python -m bench apps planner`."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.apps.planner import listing
from bench.apps.planner.dry_runs import DryRun
from bench.apps.planner.judging import mismatches
from bench.apps.planner.listing import Instructions, Server

DOCKERFILE = 'FROM python AS cpu\nARG SIZE=1 KIND=a\nWORKDIR /app\nENTRYPOINT ["serve"]\nFROM cpu AS gpu\n'
RIGHT = "idunno config x --volume data\nidunno deploy x Dockerfile --target cpu --build-arg SIZE=2 -- --fast"
SERVER = Server(
    repository="a/b",
    dockerfile="Dockerfile",
    target="cpu",
    build_args={"SIZE": "2"},
    image="a/b:latest",
    command=["--fast"],
    volumes=["/app/data"],
    alternative=[Instructions(dockerfile="Dockerfile.sub", context="sub")],
)


@pytest.mark.parametrize(
    ("old", "new", "wrong"),
    [
        ("", "", []),
        ("SIZE=2", "SIZE=2 --build-arg KIND=a", []),
        ("-- --fast", "--command 'serve --fast'", []),
        ("Dockerfile --target cpu --build-arg SIZE=2", "image:a/b", []),
        ("Dockerfile", "Dockerfile.gpu", ["Dockerfile"]),
        (RIGHT, "idunno deploy x Dockerfile.sub", ["context"]),
        ("--target cpu", "", ["target"]),
        ("SIZE=2", "SIZE=1", ["build arguments"]),
        ("-- --fast", "", ["command"]),
        ("idunno config x --volume data", "", []),
        ("data", "data --volume more", ["volumes"]),
    ],
)
def test_the_first_command_is_judged(tmp_path: Path, old: str, new: str, wrong: list[str]) -> None:
    for name in ("Dockerfile", "Dockerfile.gpu", "Dockerfile.sub"):
        (tmp_path / name).write_text(DOCKERFILE)
    run = DryRun([*RIGHT.replace(old, new).splitlines(), *RIGHT.splitlines()], cpu_s=1)
    assert [text.partition(":")[0] for text in mismatches(SERVER, tmp_path, run.first_command)] == wrong


def test_each_listed_server_has_its_commit() -> None:
    assert all(one.commit for one in listing.read_servers(Path(listing.__file__).with_name("servers.toml")))
