"""When a node starts Podman, and which images it refuses whatever the scheduler assigns."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import ModelFailed
from idunno.node.services.container_support import CHECK_S, ContainerCheck
from tests.support.samples.container_worlds import ADA, FOR_ALL, deploy, world_with
from tests.support.state_machine import ALICE, World

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def _amd64_without_threads(monkeypatch) -> None:
    monkeypatch.setattr("idunno.node.services.container_support.own_architecture", lambda: "amd64")
    monkeypatch.setattr(asyncio, "to_thread", AsyncMock(side_effect=lambda function: function()))


def check_in(world: World, setting: str, trial: AsyncMock) -> ContainerCheck:
    introduction = Mock(is_current=asyncio.Event())
    introduction.is_current.set()
    return ContainerCheck(Mock(machine=world.machine), introduction, setting, lambda: "", trial, lambda: "")


@pytest.mark.parametrize(
    ("actor", "is_indirect", "refusing", "accepting"),
    [(ALICE, False, "admins", "all"), (ADA, True, "admins", "all"), (ADA, False, "off", "admins")],
)
async def test_a_worker_follows_its_own_setting_and_not_the_roster(actor, is_indirect, refusing, accepting) -> None:
    world, trial = world_with(FOR_ALL), AsyncMock(return_value="")
    deploy(world, actor, is_indirect=is_indirect, by_admin=True)
    with pytest.raises(ModelFailed, match=r"does not run the container: .*node\.toml"):
        await check_in(world, refusing, trial).admit("app", 1)
    await check_in(world, accepting, trial).admit("app", 1)


async def test_podman_is_tried_only_while_it_is_needed_and_has_not_worked() -> None:
    world, trial = world_with(FOR_ALL), AsyncMock(return_value="it is broken")
    check = check_in(world, "all", trial)

    async def trials_much_later() -> int:
        await asyncio.sleep(10 * CHECK_S)
        return trial.await_count

    check.start()
    assert await trials_much_later() == 0
    assert (await check._on_examine(Mock())).fault == "it is broken"
    assert await trials_much_later() == 1
    trial.return_value = ""
    deploy(world, ADA)
    assert await trials_much_later() == 2
    await check.stop()
