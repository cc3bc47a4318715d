# The layering of packages and processes, and the purity of cores (docs/internals/architecture.md).
from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import Counter, defaultdict
from graphlib import TopologicalSorter

import pytest

from idunno.client.api import Cluster
from idunno.client.connection.base import Base
from idunno.client.files.files import Files
from idunno.client.groups import Client
from idunno.sdfs.client.file_calls import FileCalls
from tests.unit.source_files import TOP, imports, is_module, module_of, nodes

pytestmark = pytest.mark.smoke  # the first test parses every source file


ORDER = [
    *("base", "models", "formats", "jobs", "wire", "network", "membership", "consensus", "coordinator", "sdfs", "grep"),
    *("ipc", "sandbox", "inputs", "runner", "runtimes", "scheduler", "worker", "planner", "client", "local", "gateway"),
    *("node", "fs", "cli"),
]
"""A package imports only those before it."""
NEVER = {
    "runner": {"wire", "membership", "consensus", "coordinator", "sdfs", "grep"},
    "runtimes": {"wire", "membership", "consensus", "coordinator", "sdfs", "grep"},
    "scheduler": {"ipc", "sandbox", "inputs", "runner", "runtimes"},
    "worker": {"inputs", "runner", "runtimes"},
    "planner": {*ORDER[: ORDER.index("planner")]} - {"base", "models"},
    "client": {"membership", "consensus", "ipc", "sandbox", "runner", "worker"},
    "local": {"membership", "consensus", "sandbox", "worker"},
    "gateway": {"membership", "consensus", "coordinator", "sdfs", "sandbox", "runner", "worker", "planner", "local"},
    "node": {"inputs", "runner", "runtimes", "planner", "client", "local"},
    "fs": {"gateway", "node", "runner", "worker", "local"},
    "cli": {"gateway", "runner", "worker", "local"},
}
"""Earlier packages that belong to another process."""
PLUGGABLE = ("features",)
LAYER_OF_FAMILY = {"runtimes": "runtimes", "protocols": "gateway", "connectors": "client"}
"""A family of plug-ins follows the rules of the package in whose process it runs."""
INTERFACE_BUDGETS = [("runtimes", 115, 39), ("protocols", 230, 30), ("connectors", 290, 17)]
"""Its lines, and the modules of the core that it imports. Before you raise one, see whether the
code belongs into the family, or the job into the core."""
LAYER_OF_PART = {
    "service": "node",
    "routes": "gateway",
    "runner": "runner",
    "client": "client",
    "main": "client",
    "cli": "cli",
}
"""A part of a feature follows the rules of the package in whose process it runs.
`api` and `core` are shared: every package outside ENGINE may import them."""
ENGINE = {*ORDER[: ORDER.index("client")]} - {"runner"}
"""These import no feature. The others assemble a process, with the features' parts for it."""
FILES_MAX = 20

PURE_FOLDERS = {"core", "state_machine"}
"""Their code takes time, randomness and messages as inputs, and does no I/O."""
PURE_FILES = ["network/trials.py", "wire/frames.py", "wire/sealed_datagrams.py", "wire/tokens.py"]
CORES = [
    *PURE_FILES,
    *(
        str(path.relative_to(TOP))
        for path in sorted(TOP.rglob("*.py"))
        if PURE_FOLDERS & set(path.relative_to(TOP).parts[:-1])
        or path.parent == TOP / "coordinator" / "tables"
        or path.is_relative_to(TOP / "jobs")
    ),
]
IMPURE = {"asyncio", "time", "socket", "os", "threading", "logging", "datetime", "subprocess", "pathlib"}
NOT_IN_A_NODE = (
    *("numpy", "onnxruntime", "PIL", "click", "rich", "prompt_toolkit", "idunno.cli", "idunno.client"),
    *("huggingface_hub", "idunno.planner"),
    # What a node needs later or never: the others wait for it until all is loaded that stands at
    # the top of a file.
    *("cryptography.x509", "ctypes", "gzip", "multiprocessing", "shutil", "tarfile", "tempfile", "zipfile"),
    *(
        "idunno.node.admin.init_and_join",
        "idunno.node.admin.up_and_down",
        "idunno.node.admin.recover",
        "idunno.node.admin.restore",
        "idunno.grep.child",
    ),
)


def is_ours(module: str) -> bool:
    return module.partition(".")[0] == "idunno"


def layer(module: str) -> str | None:
    """The package whose rules a module follows; None for shared parts and for other projects."""
    top, package, name, part, *_ = [*module.split("."), "", "", ""]
    if top != "idunno" or package.startswith("_"):
        return None
    if package == "plugins":
        return "base" if part in ("registry", "") else LAYER_OF_FAMILY[name]
    return LAYER_OF_PART.get(part) if package in PLUGGABLE else package or None


def test_imports_follow_the_order_of_packages_and_stay_in_their_process() -> None:
    wrong = []
    for path in sorted(TOP.rglob("*.py")):
        if path.parent == TOP:
            continue
        own = layer(module_of(path)) or "scheduler"  # shared parts may name the scheduler's types
        for module in imports(path, types_too=not path.match("plugins/*/registry.py")):  # it names its contracts
            other = layer(module)
            if other is not None and (ORDER.index(other) > ORDER.index(own) or other in NEVER.get(own, ())):
                wrong.append(f"{path.relative_to(TOP)} imports {module}")
    assert wrong == []


def test_the_engine_imports_no_feature() -> None:
    assert {"models", "coordinator", "sdfs", "ipc", "sandbox", "scheduler", "jobs", "worker"} <= ENGINE
    paths = [path for package in ENGINE for path in (TOP / package).rglob("*.py")]
    pluggable = tuple(f"idunno.{name}" for name in PLUGGABLE)
    assert [(path, module) for path in paths for module in imports(path) if module.startswith(pluggable)] == []


@pytest.mark.parametrize("family", LAYER_OF_FAMILY)
def test_a_plug_in_reaches_the_core_only_through_its_interface(family: str) -> None:
    wrong = []
    for path in (TOP / "plugins" / family).rglob("*.py"):
        allowed = (f"idunno.plugins.{family}", *(["idunno.base."] if path.name == "registry.py" else []))
        if "interface" not in path.relative_to(TOP).parts:
            wrong += [(path, one) for one in imports(path) if is_ours(one) and not one.startswith(allowed)]
    assert wrong == []


@pytest.mark.parametrize(("family", "lines_max", "modules_max"), INTERFACE_BUDGETS)
def test_an_interface_stays_small(family: str, lines_max: int, modules_max: int) -> None:
    paths = list((TOP / "plugins" / family / "interface").glob("*.py"))
    reached = {one for path in paths for one in imports(path) if is_ours(one)}
    assert 0 < len({one for one in reached if not one.startswith(f"idunno.plugins.{family}")}) <= modules_max
    assert sum(len(path.read_bytes().splitlines()) for path in paths) <= lines_max


def test_the_core_reaches_a_plug_in_only_through_its_registry() -> None:
    """Strings count too, since a module can be imported by its name. So do the other families."""
    wrong = []
    for path in TOP.rglob("*.py"):
        named = {*imports(path), *re.findall(r"""["'](idunno\.plugins[\w.]*)""", path.read_text("utf-8"))}
        for _, _, family, *rest in ([*one.split("."), ""] for one in named if one.startswith("idunno.plugins")):
            if rest[:1] != ["registry"] and not (family and path.is_relative_to(TOP / "plugins" / family)):
                wrong.append((path, family, rest))
    assert wrong == []


def test_no_module_is_named_for_compatibility() -> None:
    assert [path for path in TOP.rglob("*.py") if re.search("compat|legacy", module_of(path))] == []


def test_clients_use_only_promised_calls() -> None:
    between_nodes = {f"idunno.{package}.messages" for package in ("coordinator", "sdfs.core", "scheduler.core.common")}
    for path in sorted(TOP.rglob("*.py")):
        if layer(module_of(path)) in ("client", "fs", "cli") or path.parent == TOP / "sdfs" / "client":
            assert not between_nodes & set(imports(path)), f"{path.relative_to(TOP)}: use the package's api"


def test_every_package_has_its_place() -> None:
    found = {path.name for path in TOP.iterdir() if (path / "__init__.py").exists()}
    assert found == {*ORDER, *PLUGGABLE, "plugins"}
    parts = {path.stem for name in PLUGGABLE for path in TOP.glob(f"{name}/[!_]*/[!_]*")}
    assert parts <= {"api", "core", "pages", *LAYER_OF_PART}


def test_no_folder_has_too_many_files() -> None:
    counts = Counter(path.parent for path in TOP.rglob("*.py") if path.name != "__init__.py")
    assert {str(folder): count for folder, count in counts.items() if count > FILES_MAX} == {}


def test_folders_import_each_other_in_one_direction() -> None:
    def unit(module: str) -> str:
        """The folder of a module. Each part of a feature counts as a folder."""
        parts = module.split(".")
        if len(parts) > 1 and parts[1] in PLUGGABLE:
            return ".".join(parts[:4])
        return module.rpartition(".")[0] if is_module(module) else module

    needs: dict[str, set[str]] = defaultdict(set)
    for path in TOP.rglob("*.py"):
        own = unit(module_of(path))
        if path.parent != TOP:
            modules = (module for module in imports(path, types_too=False) if module.startswith("idunno."))
            needs[own].update(other for other in map(unit, modules) if other != own)
    assert list(TopologicalSorter(needs).static_order())  # raises CycleError, which names the cycle


@pytest.mark.parametrize(
    "folders",
    [
        ("cli",),
        ("client/deploy", "client/declarations", "client/api.py"),
        ("models", "planner"),
        ("worker/hosting", "worker/processes"),
    ],
)
def test_the_modules_of_commands_and_deploys_form_no_cycle(folders: tuple[str, ...]) -> None:
    """Imports in functions count, and so do those for types."""
    paths = [path for path in TOP.rglob("*.py") if any(path.is_relative_to(TOP / folder) for folder in folders)]
    needs = {module_of(path): imports(path) for path in paths}
    assert list(TopologicalSorter(needs).static_order())  # raises CycleError, which names the cycle


def test_the_groups_of_the_client_extend_its_base_and_do_not_use_each_other() -> None:
    groups = Client.__bases__
    assert Cluster.__mro__ == (Cluster, Client, *groups, Base, FileCalls, object)
    for group in groups:
        assert group.__bases__ == ((Base, FileCalls) if group is Files else (Base,))
    names = Counter(name for group in groups for name in vars(group) if not name.startswith("__"))
    assert [name for name, count in names.items() if count > 1 or hasattr(Base, name)] == []  # no stubs


@pytest.mark.parametrize("core", CORES)
def test_a_core_is_pure(core: str) -> None:
    impure = {module.split(".")[0] for module in imports(TOP / core, types_too=False)} & IMPURE
    assert not impure, f"{core} imports {impure}"


def test_a_node_loads_only_what_it_needs_to_start() -> None:
    code = f"import sys, idunno.node.process; print([m for m in {NOT_IN_A_NODE!r} if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_what_runs_a_node_loads_little_before_the_collector_is_off() -> None:
    code = "import sys, idunno.node.run; print([m for m in ('asyncio', 'msgspec', 'ssl') if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.parametrize(
    ("module", "unneeded"),
    [
        ("idunno.node.admin.up_and_down", ("idunno.worker", "idunno.consensus.driver", "idunno.gateway.control")),
        ("idunno.gateway.process", ("idunno.coordinator.state_machine.state", "numpy")),
    ],
)
def test_up_and_the_gateway_load_no_running_parts_of_a_node(module: str, unneeded: tuple[str, ...]) -> None:
    code = f"import sys, {module}; print([m for m in {unneeded!r} if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_a_model_process_starts_without_asyncio() -> None:
    code = "import sys, idunno.runner.main; print([m for m in ('asyncio', 'ssl', 'pyarrow') if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_nothing_from_outside_is_unpickled_or_evaluated() -> None:
    writer = TOP / "features/notebook/client/pickling.py"
    assert not re.search(r"\.(loads?|Unpickler)\b", writer.read_text())
    for path in TOP.rglob("*.py"):
        for module in set(imports(path)) - ({"cloudpickle"} if path == writer else set()):
            assert module.split(".")[0] not in ("pickle", "marshal", "shelve", "dill", "cloudpickle"), path
        source = path.read_bytes()
        for node in ast.walk(ast.parse(source)) if re.search(rb"\b(eval|exec)\b", source) else ():
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                assert node.func.id not in ("eval", "exec"), f"{path}: {ast.unparse(node)}"


def test_the_stored_fields_of_batching_are_read_only_as_a_policy() -> None:
    fields = re.compile(r"signature\.(batch|batched|why|merged|whole|missing_apart)\b")
    readers = [str(path.relative_to(TOP)) for path in TOP.rglob("*.py") if fields.search(path.read_text("utf-8"))]
    assert all(path.startswith("models/") for path in readers), readers


def test_a_refusal_of_the_cluster_is_not_taken_for_an_error_of_the_system() -> None:
    """PermissionDenied is an OSError. So where a client calls the cluster, a handler of OSError
    must consider it, or raise the error again."""
    callers = [
        path
        for path in TOP.rglob("*.py")
        if {"client", "cli", "routes", "protocols", "fs"} & {*module_of(path).split(".")}
    ]
    for path in callers:
        for node in nodes(path):
            if isinstance(node, ast.Try) and any(
                isinstance(one, ast.Await) for part in node.body for one in ast.walk(part)
            ):
                handler = next((one for one in node.handlers if "OSError" in ast.unparse(one.type or one)), None)
                if handler is not None and ast.unparse(handler.body[-1]) != "raise":
                    text = "".join(map(ast.unparse, node.handlers[: node.handlers.index(handler) + 1]))
                    assert "IdunnoError" in text or "PermissionDenied" in text, f"{path}:{handler.lineno}"
