"""The use of an engine, for which scripts stand in."""

from __future__ import annotations

import asyncio
import os

import pytest

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import BuiltImages, Engine, find_engine
from idunno.client.containers.processes import run_command
from idunno.client.containers.progress import REMINDER_S, Progress
from tests.containers.engine import write_files


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Makes these scripts the only programs."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("IDUNNO_ENGINE", raising=False)
    return lambda **scripts: write_files(tmp_path, {name: f"#!/bin/sh\n{text}" for name, text in scripts.items()})


@pytest.mark.real_time
async def test_a_client_without_its_daemon_is_no_engine(install):
    install(docker="echo Cannot connect; exit 1")
    with pytest.raises(Unavailable, match=r"podman is not installed.*Cannot connect.*apt install podman"):
        await find_engine()


@pytest.mark.real_time
async def test_the_first_engine_that_works_is_used_unless_one_is_chosen(install, monkeypatch):
    install(podman="exit 125", docker="echo a warning; echo answer=linux/arm64")
    assert await find_engine() == Engine("docker", "linux/arm64")
    install(podman="echo answer=linux/amd64")
    assert (await find_engine()).name == "podman"
    monkeypatch.setenv("IDUNNO_ENGINE", "docker")
    assert (await find_engine()).name == "docker"


@pytest.mark.real_time
async def test_a_failed_build_has_its_last_lines_without_passwords(install):
    install(podman='echo "$@"; echo https://me:hunter2@index/; printf "exec format error"; exit 1')
    with pytest.raises(InvalidArgument, match=r"(?s)--platform linux/amd64.*//\*\*\*@index.*qemu-user-static"):
        await Engine("podman", "linux/arm64").build(BuiltImages("tag"), ["."], "linux/amd64", Deadline(60, 60), print)


@pytest.mark.real_time
async def test_a_command_ends_at_its_deadline_or_with_its_caller():
    words = ["sh", "-c", "echo $$; exec sleep 600"]
    with pytest.raises(Unavailable, match="give a longer timeout"):
        await run_command(words, Deadline(0.05, 60))
    printed = asyncio.Future()
    task = asyncio.create_task(run_command(words, Deadline(60, 60), printed.set_result))
    pid = int(await printed)
    task.cancel()
    await asyncio.wait([task])
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_a_script_sees_the_steps_and_a_sign_of_life():
    told = []
    with Progress(told.append).phase("building") as on_line:
        for line in ("STEP 2/3: RUN pip", "#5 [2/3] RUN pip", "Collecting torch"):
            on_line(line)
        await asyncio.sleep(REMINDER_S + 1)
    assert told == ["building", "  STEP 2/3: RUN pip", "  #5 [2/3] RUN pip", "  after 30 s: Collecting torch"]
