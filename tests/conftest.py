# `async def test_...` runs as it is, on an event loop of its own.
#
# A unit test runs on a virtual clock that each turn of the loop advances, so that a busy machine
# cannot fail it. The marks in CLOCKS, or a parameter `loop`, choose another loop.
from __future__ import annotations

import ctypes
import gc
import importlib.util
import inspect
import os
import signal
import sys
from collections.abc import Iterator

import pytest

from tests import tiers
from tests.needs import skip_at_missing_libraries
from tests.support.loops import run
from tests.support.seeds import examples

# The tests start hundreds of processes. Each would compile idunno anew if nothing compiled were
# kept.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
for name in [name for name in os.environ if name.startswith(("OTEL_", "IDUNNO_OTLP", "IDUNNO_LOGIN"))]:
    del os.environ[name]  # or the nodes of tests would export to the developer's collector
# A shell has its background jobs ignore Ctrl-C, and processes inherit that. A test that interrupts
# one would wait for ever.
signal.signal(signal.SIGINT, signal.default_int_handler)
# The libraries' threads would spin while they wait for a core that another test process has. That
# doubles the CPU time of the tests of models.
os.environ.update(OMP_WAIT_POLICY="passive", OPENBLAS_NUM_THREADS="1")
os.environ["UV_PYTHON_DOWNLOADS"] = "never"  # a test that wants one sets up a mirror
skip_at_missing_libraries()

# They build images, disks, networks and environments, so they run only when named.
collect_ignore = ["containers", "deploy", "links", "machines", "pythons", "releases"]

CLOCKS = {"real_time": "asyncio", "virtual_time": "virtual"}
"""The loop of each mark."""


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(tiers)


def _seed_properties() -> None:
    """Have Hypothesis draw the same examples in each run, however busy the machine is. Only
    IDUNNO_LONG searches for new ones."""
    from hypothesis import HealthCheck, settings
    from hypothesis.internal.conjecture import providers

    is_seeded = not os.environ.get("IDUNNO_LONG")
    settings.register_profile(
        "idunno",
        max_examples=examples(100),
        derandomize=is_seeded,
        database=None,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("idunno")
    if is_seeded and hasattr(providers, "_get_local_constants"):
        # It would also draw constants of the modules that earlier tests happen to have loaded. No
        # setting turns that off.
        providers._get_local_constants = lambda: providers._local_constants


if importlib.util.find_spec("hypothesis") is not None:  # the environments of other clients lack it
    _seed_properties()

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h
_mallopt = getattr(ctypes.CDLL(None), "mallopt", None)


def pytest_collectstart() -> None:
    gc.disable()  # imports leave little garbage, and the search for it takes seconds


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end, so no collection of garbage needs to look at them."""
    gc.freeze()
    gc.enable()
    gc.set_threshold(20_000)  # simulated worlds allocate all the time


@pytest.fixture(autouse=True, scope="module")
def _garbage() -> Iterator[None]:
    """Nor at what outlives a file of tests."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture
def forked_runners(monkeypatch: pytest.MonkeyPatch) -> None:
    """The test's own event loops fork plain runners, as the nodes of real clusters do."""
    from tests.cluster import forks
    from tests.cluster.forks import children

    if forks.is_enabled():
        children.install(forks.server(forks.CHILD), monkeypatch.setattr)


def pytest_runtest_setup() -> None:
    """Have glibc keep freed memory: disks in memory spend a third of their time on fresh pages.
    It is said for each test, because commands that tests run in this process say the opposite."""
    if _mallopt is not None:
        _mallopt(_M_MMAP_THRESHOLD, 32 << 20)  # the most that it takes
        _mallopt(_M_TRIM_THRESHOLD, 512 << 20)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = inspect.signature(pyfuncitem.obj).parameters
    arguments = {name: pyfuncitem.funcargs[name] for name in names}
    marked = (CLOCKS[mark.name] for mark in pyfuncitem.iter_markers() if mark.name in CLOCKS)
    usual = "ticking" if tiers.folder_of(pyfuncitem) == "unit" else "asyncio"
    run(pyfuncitem.obj(**arguments), arguments.get("loop") or next(marked, usual))
    return True
