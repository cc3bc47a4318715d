"""Starts a version's container, and makes a model of its declared route or its task."""

from __future__ import annotations

import asyncio
import os
import re
import threading
import time
from dataclasses import replace
from typing import Final

import msgspec
import uvloop

from idunno.base.open_files import raise_limit
from idunno.base.sockets.link_local import NO_LOOK_UPS
from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.models.hosted.containers import Container
from idunno.models.hosted.devices import UNOPENED
from idunno.models.hosted.downloads import FETCHED_VARIABLE, OFFLINE_VARIABLE
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.kinds.run_files import RunFiles
from idunno.models.timeouts import LOAD_S
from idunno.runner.interface import timeouts
from idunno.runner.interface.container import AppContainer
from idunno.runtimes.web.common.host_check import check_hosts
from idunno.runtimes.web.common.route import predictor_of
from idunno.runtimes.web.container.app import ContainerApp
from idunno.runtimes.web.container.engine import EngineRelay
from idunno.runtimes.web.container.ports import PortChoice, port_variable
from idunno.runtimes.web.container.route_check import checked_fields, choose_name
from idunno.runtimes.web.container.starting import Probe, Startup

REPORT_S: Final = 2.0
"""A start gives up this long before the worker would, which could not say why."""
LONG_WAIT_S: Final = 20.0
"""A longer wait for the choice of a port gets a warning, since each deploy would repeat it."""
_links_to_root: Final = re.compile(rb"""\b(?:src|href|action)=["']/(?!/)""").search
_NEEDS_A_HOST: Final = (
    "its pages link to paths that begin with /, which a browser does not find below /web/: "
    "open them at the address with `.localhost`, or at a host name (`idunno domain set DOMAIN`)"
)


def load_container(setup: Setup, settings: Container, container: AppContainer) -> Predictor:
    """Raises ModelFailed."""
    raise_limit()  # each WebSocket takes a descriptor
    loop = uvloop.new_event_loop()
    threading.Thread(target=loop.run_forever, name="web loop", daemon=True).start()
    files = RunFiles.in_folder(setup.folder)
    own_timeout_s = timeouts.settings.load_s or files.toml.load_timeout_s
    timeout_s = own_timeout_s or LOAD_S
    deadline_s = timeouts.load_clock_s() + max(timeout_s - REPORT_S, timeout_s / 2)
    # A download uses little CPU time, and so does a load on a GPU.
    is_patient = bool(own_timeout_s) or setup.has_effects or files.launch.engine is not None
    finding = _start(setup, settings, container).find_server(deadline_s, is_patient=is_patient)
    server = asyncio.run_coroutine_threadsafe(finding, loop).result()
    warnings = _warnings(server, setup, settings)
    if files.launch.engine is not None:
        relay = EngineRelay(files.launch.engine, setup, server.address, loop)
        relay.await_model(container, [*settings.command, *setup.variables.values()], deadline_s)
        if container.ignores_its_gpus():
            warnings.append(UNOPENED)
        predictor = relay.predictor(ContainerApp(container, server.address, setup, loop))
        return replace(predictor, warnings=warnings, port=server.address[1])
    app, route = ContainerApp(container, server.address, setup, loop), files.launch.route
    if not settings.framework:  # Gradio and Streamlit take every host
        check_hosts(app)
    if route and setup.hosts:
        choose_name(app, route, setup.hosts)
    fields = checked_fields(app, route, warnings) if route and setup.signature is None else {}
    if container.ignores_its_gpus():
        warnings.append(UNOPENED)
    return replace(predictor_of(app, route, fields, warnings), port=server.address[1])


def _start(setup: Setup, settings: Container, container: AppContainer) -> Startup:
    if (port := port_variable(settings, container.linked_ports)) != port_variable(settings):
        settings = msgspec.structs.replace(settings, port_variable=port)  # so that it is expected there
    defaults = {"PORT": str(port), "PYTHONUNBUFFERED": "1", **NO_LOOK_UPS}
    if settings.has_hub_cache and PORTS_VARIABLE not in os.environ:  # or each load waits for the hub's retries
        defaults[OFFLINE_VARIABLE] = "1"
    if settings.framework == "Gradio" and PORTS_VARIABLE not in os.environ:  # its telemetry looks like a download
        defaults["GRADIO_ANALYTICS_ENABLED"] = "False"
    if FETCHED_VARIABLE in setup.variables and PORTS_VARIABLE in os.environ:  # for runner/downloads/repeats.py
        defaults[PORTS_VARIABLE] = os.environ[PORTS_VARIABLE]
    choice = _port_choice(setup, settings)
    container.start({**defaults, **setup.variables}, settings, choice.expected, setup.threads, migrates=setup.migrates)
    return Startup(container, choice, setup.health or "/")


def _warnings(server: Probe, setup: Setup, settings: Container) -> list[str]:
    warnings, port = [], server.address[1]
    if settings.exposed and port not in _port_choice(setup, settings).expected:
        warnings.append(f"port {port} is used, but EXPOSE lacks it: confirm or change it with `idunno deploy --port`")
    elif (waited_s := time.monotonic() - server.answered_s) >= LONG_WAIT_S:
        warnings.append(
            f"port {port} was ready, but idunno waited {waited_s:.0f} s for another: avoid that with `--port {port}`"
        )
    if _links_to_root(server.page) and not setup.hosts and not settings.framework:  # `deploy` prints its link
        warnings.append(_NEEDS_A_HOST)
    return warnings


def _port_choice(setup: Setup, settings: Container) -> PortChoice:
    of_user = setup.variables.get("PORT", "")
    variable = int(of_user) if re.fullmatch(r"[0-9]{1,5}", of_user) else settings.port_variable
    return PortChoice(settings.port, settings.exposed, variable, setup.signature.port if setup.signature else 0)
