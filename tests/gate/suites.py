"""The suites of `scripts/test`, and the options that select them (CONTRIBUTING.md)."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from idunno.node.system.cores import usable_cores
from tests.gate.steps import Step


@dataclass(frozen=True)
class Suite:
    """Steps that need the same programs."""

    steps: tuple[Step, ...]
    tools: str = ""
    """The script that installs those programs. If it fails, the suite cannot run."""
    variables: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Option:
    help: str
    suites: tuple[Suite, ...]
    allows_skips: bool = True
    resumes: bool = False
    """It leaves out the steps that have passed on the same code."""


PROCESSES_MAX = 8
"""Each takes up to a gigabyte, and half a minute to collect the tests."""
PROCESSES = min(PROCESSES_MAX, usable_cores() if sys.platform == "linux" else os.cpu_count() or 1)
# The timeout is for each test, so that one that hangs shows its stack.
PYTEST = "python -m pytest" if os.environ.get("IDUNNO_LONG") else "python -m pytest --timeout 660"
BY_TEST = f"--numprocesses {PROCESSES} --dist worksteal"
# In their order, so that the files of a package can share a cluster.
BY_FILE = "--dist loadfile --no-loadscope-reorder --numprocesses"
CLUSTERS_AT_ONCE = min(4, PROCESSES)
"""One keeps a core busy. With more than that, leaders miss their heartbeats."""
UNITS = "tests/integration tests/unit"
REAL = "tests/browser tests/cluster tests/connectors"


def with_smoke_tests(folders: str) -> str:
    """The files with such tests, because collecting the whole folders takes seconds."""
    files = (path for folder in folders.split() for path in sorted(Path(folder).rglob("test_*.py")))
    return shlex.join(str(path) for path in files if b"smoke" in path.read_bytes())


def selecting(marks: str, suite: Suite) -> Suite:
    steps = (replace(one, command=f"{one.command} -m '{marks}'") if one.has_tests else one for one in suite.steps)
    return replace(suite, steps=tuple(steps))


WORLDS = with_smoke_tests("tests/simulation")
CHECKS = (
    Step("style", "ruff check .", has_tests=False),
    Step("format", "ruff format --check .", has_tests=False),
    Step("types", "mypy", has_tests=False, in_background=True),
    # --quiet would also hide the warnings, and pass.
    Step("docs", """bash -o pipefail -c "mkdocs build 2>&1 | sed '/^INFO/d'" """, has_tests=False),
)
FAST = Suite((*CHECKS, Step("fast tests", f"{PYTEST} --tier fast {UNITS}", shards=PROCESSES)))
USUAL = Suite(
    (
        *CHECKS,
        # It leaves room for mypy. The other tests come after it, so that they do not overload it.
        Step("a real cluster", f"{PYTEST} --tier smoke {with_smoke_tests(REAL)}"),
        Step("default tests", f"{PYTEST} --tier fast --tier smoke {UNITS} {WORLDS}", shards=PROCESSES),
    )
)
FULL = Suite(
    (
        *CHECKS,
        Step("units and simulations", f"{PYTEST} {BY_TEST} tests/simulation {UNITS}"),
        Step("real clusters and servers", f"{PYTEST} {BY_FILE} {CLUSTERS_AT_ONCE} {REAL}"),
    )
)
FULL_WITH_SERVERS = replace(FULL, tools="scripts/tools/servers")
_IN_CONTAINERS = "python -m pytest --timeout 1800 tests/containers"  # a test may build the base images
CONTAINERS = Suite(
    (Step("containers", _IN_CONTAINERS),),
    "scripts/tools/containers",
    {"PATH": "$PWD/.venv-containers/bin:$PATH"},
)
CORE_OF_CONTAINERS = replace(
    CONTAINERS, steps=(Step("containers", f"{_IN_CONTAINERS} {BY_FILE} {CLUSTERS_AT_ONCE} -m core"),)
)
_ON_NEWEST = f".venv-pythons/3.15/bin/{PYTEST}"
_MAKE_NODES = ("commands/test_local_nodes", "commands/test_recovery", "commands/test_service", "test_service_advice")
_OF_THE_CLIENT = "tests/unit/cli tests/unit/client " + " ".join(
    f"--ignore=tests/unit/cli/{name}.py" for name in _MAKE_NODES
)
_CONFINEMENT = " ".join(f"tests/integration/sandbox/test_{name}.py" for name in ("confine", "network"))
PYTHONS = Suite(
    (
        Step("the client on 3.15", f"{_ON_NEWEST} --tier fast {_OF_THE_CLIENT}", in_background=True),
        Step("fsspec on 3.15", f"{_ON_NEWEST} tests/unit/fs tests/integration/fs", in_background=True),
        *(
            Step(f"the sandbox on {one}", f"env IDUNNO_TEST_PYTHON={one} {PYTEST} {_CONFINEMENT}")
            for one in ("3.11", "3.15")
        ),
        Step("other Pythons", f"{PYTEST} tests/pythons"),
    ),
    "scripts/tools/pythons",
)
RELEASES = Suite((Step("releases of libraries", "python -m pytest tests/releases"),), PYTHONS.tools)
SKLEARN = Suite(
    (Step("scikit-learn", "python -m tests.unit.plugins.runtimes.in_place.sklearn_suite"),),
    variables={"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"},
)
MODELS = Suite(
    (Step("models", "python -m pytest --disable-warnings tests/models"),),
    "scripts/tools/models",
    {"PATH": "$PWD/.venv-models/bin:$PATH:$PWD/.venv-models/llama.cpp/bin", "IDUNNO_VENV": "$PWD/.venv-models"},
)
_OF_CLIPPER = "tests/clients/test_clipper_admin.py"
_OF_ENGINES = [f"tests/clients/test_{name}.py" for name in ("engines", "local_processes", "dataset_readers")]
_OF_OTHERS = ["tests/clients", *(f"--ignore={path}" for path in (_OF_CLIPPER, *_OF_ENGINES))]
CLIENTS = Suite(
    (
        Step("clients", f".venv-clients/bin/python -m pytest --disable-warnings {shlex.join(_OF_OTHERS)}"),
        Step("Clipper", f".venv-clients/clipper/bin/python -m pytest --disable-warnings {_OF_CLIPPER}"),
        Step("engines", f".venv-clients/engines/bin/python -m pytest --disable-warnings {shlex.join(_OF_ENGINES)}"),
    ),
    "scripts/tools/clients",
    {
        "PATH": "$PATH:$PWD/.venv-clients/llama.cpp/bin",
        "IDUNNO_PYTHON": sys.executable,
    },
)
STORES = tuple(
    Suite(
        (Step(f"S3 on {store}", "python -m pytest tests/connectors/s3"),),
        f"scripts/tools/{store}" if store in ("minio", "ceph") else "",
        {"PATH": "$PATH:$PWD/.venv-stores/bin", "IDUNNO_TEST_S3": store},
    )
    for store in (os.environ.get("IDUNNO_TEST_S3") or "minio ceph").split()
)
_BESIDE_A_NODE = "etcd kubernetes-server kubernetes-client docker-compose jaeger nginx prometheus ansible-lint"
DEPLOY = Suite(
    (Step("deployments", "python -m pytest tests/deploy"),),
    "scripts/tools/deploy",
    {"PATH": ":".join(["$PATH", *(f"$PWD/.venv-deploy/{package}/bin" for package in _BESIDE_A_NODE.split())])},
)
LINKS = replace(CONTAINERS, steps=(Step("links", "python -m pytest --timeout 900 tests/links"),))
MACHINES = Suite((Step("machines", "python -m pytest tests/machines"),), "scripts/tools/machines")

DEFAULT = Option("style, types, docs, the fast tests, real models, some simulated worlds and a real cluster", (USUAL,))
CHOSEN = Option("style, types, docs, and the tests that they select", (Suite((*CHECKS, Step("tests", PYTEST))),))
OPTIONS = {
    "--fast": Option("without simulated worlds, real clusters and slow tests", (FAST,)),
    "--full": Option("also the slow tests, all worlds and clusters, the browser and the connectors", (FULL,)),
    "--ci": Option(
        "what .ci/run runs: --full without its lengthy tests, --pythons, and the core of --containers. A skipped test fails",
        # Podman is installed last, so on a new machine the others show that they do not need it.
        (selecting("not lengthy and not stores", FULL_WITH_SERVERS), PYTHONS, CORE_OF_CONTAINERS),
        allows_skips=False,
    ),
    "--containers": Option("installs Podman, and runs apps in containers", (CONTAINERS,)),
    "--pythons": Option("the client on Python 3.15, and the sandbox and models on 3.11 and 3.15", (PYTHONS,)),
    "--releases": Option("models that older releases of their libraries have saved", (RELEASES,)),
    "--sklearn": Option("scikit-learn's own tests, with every estimator compiled", (SKLEARN,)),
    "--models": Option("answers against PyTorch, Hugging Face, TensorFlow and others: up to 10 GB", (MODELS,)),
    "--clients": Option("the clients of OpenAI, Triton and others, and Spark, Dask and Ray: 2.5 GB", (CLIENTS,)),
    "--stores": Option("S3 on MinIO and Ceph; IDUNNO_TEST_S3=minio or ceph selects one", STORES),
    "--deploy": Option("the image, the manifest, the systemd unit and the playbook: 2 GB", (DEPLOY,)),
    "--links": Option("bulk traffic over slow and broken links between namespaces. It needs root", (LINKS,)),
    "--machines": Option("boots Debian under QEMU, and follows the manual. It needs root: 3 GB", (MACHINES,)),
    "--all": Option(
        "the release gate: every suite. On the same code, it goes on where it has stopped",
        (FULL_WITH_SERVERS, PYTHONS, CONTAINERS, RELEASES, SKLEARN, MODELS, CLIENTS, *STORES, DEPLOY, LINKS, MACHINES),
        resumes=True,
    ),
}
