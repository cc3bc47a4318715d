# What a node tells its gateway of a model for which it has no process.
from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from idunno.base.errors import Unavailable
from idunno.coordinator.state_machine.schema.configs import ConfigRecord, ConfigTable
from idunno.coordinator.state_machine.schema.records import Configured
from idunno.ipc.patience import STRETCH_MAX
from idunno.models.hosted.config import ModelConfig
from idunno.models.signature import encode
from idunno.node.gateway import routes as gateway_routes
from idunno.node.gateway.routes import GatewayRoutes
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.storage.signatures import digest
from tests.support.fake_models import DIGITS
from tests.support.worker import until
from tests.unit.node.gateway.support import ME, OTHER, Registry, machine_with, record


async def test_the_signature_is_read_from_the_store_and_nobody_waits_for_a_second_try(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gateway_routes, "READ_AGAIN_S", 0.0)
    signature, registry, reads, told = msgspec.structs.replace(DIGITS, files=digest(())), Registry(), [], []
    registry.record = record(on=(ME, OTHER))

    async def get(name: str, sink: Any, *, timeout_s: float) -> Any:
        reads.append(name)
        if len(reads) == 1:
            raise Unavailable("no copy answers")
        await sink(0, encode(signature))
        return SimpleNamespace(version=1)

    store = SimpleNamespace(get=get)
    routes = GatewayRoutes(
        machine_with(registry), ProcessChannels(), store, lambda model: told.append(routes.of(model))
    )
    first = routes.of("m")
    assert (first.signature, first.signature_pending, first.holders) == (None, True, ("n1", "n2"))
    await until(lambda: len(told) == 2)
    assert [(route.signature, route.signature_pending) for route in told] == [(None, False), (signature, False)]
    assert len(reads) == 2
    await routes.stop()


def test_a_callers_route_has_the_wake_of_its_links_target() -> None:
    registry = Registry()
    target = msgspec.structs.replace(record(), model="db", configured=Configured(sleep_after=60))
    registry.find = {"m": registry.record, "db": target}.get
    machine = machine_with(registry)
    settings = {"m": ModelConfig(links={"db": "db:80"}), "db": ModelConfig(load_timeout=1_000)}
    machine.configs = ConfigTable(ConfigRecord(*one) for one in settings.items())
    routes = GatewayRoutes(machine, ProcessChannels(), None, lambda model: None)
    route = routes.of("m")
    assert route.wake_s == 0
    assert STRETCH_MAX * 1_000 < route.links_wake_s < STRETCH_MAX * 1_200
    assert routes.callers_of("db") == ["m"]


def test_wakes_count_along_a_chain_of_links_that_has_a_cycle() -> None:
    registry = Registry()
    records = {name: msgspec.structs.replace(record(), model=name) for name in ("m", "api")}
    records["db"] = msgspec.structs.replace(record(), model="db", configured=Configured(sleep_after=60))
    registry.find, registry.version = records.get, lambda model, number: records[model]
    machine = machine_with(registry)
    settings = {"m": ModelConfig(links={"api": "api:80"}), "api": ModelConfig(links={"db": "db:80", "m": "m:80"})}
    machine.configs = ConfigTable(ConfigRecord(*one) for one in settings.items())
    routes = GatewayRoutes(machine, ProcessChannels(), None, lambda model: None)
    assert routes.of("m").links_wake_s == routes.of("api").links_wake_s == routes.of("db").wake_s > 0
    assert routes.callers_of("db") == ["api", "m"]
