# The house keeps its shape: packages import only what stands to their left, and cores stay pure.
from __future__ import annotations

import ast
import subprocess
import sys
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

TOP = Path(__file__).parents[2] / "idunno"

LEFT = {
    "base": set[str](),
    "models": {"base"},
    "wire": {"base"},
    "membership": {"base", "wire"},
    "consensus": {"base", "wire"},
    "coordinator": {"base", "wire", "consensus", "membership"},
    "sdfs": {"base", "models", "wire", "consensus", "membership", "coordinator"},
    "scheduler": {"base", "models", "wire", "consensus", "membership", "coordinator", "sdfs"},
    "diagnosis": {"base", "wire", "membership"},
    "grep": {"base", "wire", "membership", "coordinator", "sdfs"},
    "quality": {"base", "wire", "scheduler"},
    "dashboard": {"base", "wire", "coordinator", "grep"},
    "worker": {"base", "models", "wire", "consensus", "membership", "coordinator", "sdfs", "scheduler"},
    # The gateway's process has nothing of a node: it knows models, the processes that hold them,
    # and the client by which the node is asked for people.
    "gateway": {"base", "models", "wire", "scheduler", "worker", "client", "dashboard"},
    "node": {
        *("base", "models", "wire", "consensus", "membership", "coordinator", "sdfs", "scheduler", "grep", "worker"),
        *("gateway", "quality", "dashboard"),
    },
    # The client needs the wire, the message types and the file client: it never holds a node's
    # state.
    "client": {"base", "models", "wire", "coordinator", "sdfs", "scheduler", "grep", "quality", "dashboard"},
    "fs": {"base", "wire", "coordinator", "sdfs", "scheduler", "grep", "client"},
    "cli": {"base", "models", "wire", "coordinator", "sdfs", "scheduler", "grep", "node", "client", "quality"},
}
"""What each package may import besides itself (architecture.md)."""
for _package in ("node", "client", "cli"):
    LEFT[_package].add("diagnosis")

PURE_FOLDERS = {"core", "machine", "tables"}
"""What lies in them takes time, chance and messages as inputs, and does nothing itself
(architecture.md)."""
PURE_FILES = ["wire/frames.py", "wire/sealed_datagrams.py", "wire/tokens.py"]
CORES = [
    *PURE_FILES,
    *(
        str(path.relative_to(TOP))
        for path in sorted(TOP.rglob("*.py"))
        if PURE_FOLDERS & set(path.relative_to(TOP).parts[:-1])
    ),
]
IMPURE = {"asyncio", "time", "socket", "os", "threading", "logging", "datetime", "subprocess", "pathlib"}
NOT_IN_A_NODE = (
    *("numpy", "onnxruntime", "PIL", "click", "rich", "prompt_toolkit", "idunno.cli", "idunno.client"),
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


@cache
def nodes(path: Path) -> list[ast.AST]:
    """Of a file's syntax tree. Several tests look at every file."""
    return list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))


@cache
def imports(path: Path, *, types_too: bool = True) -> list[str]:
    """The modules that a file imports anywhere, in functions as well."""
    hidden: set[ast.AST] = set()
    if not types_too:
        for node in nodes(path):
            if isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING":
                hidden.update(child for statement in node.body for child in ast.walk(statement))
    found: list[str] = []
    for node in nodes(path):
        if node in hidden:
            continue
        if isinstance(node, ast.Import):
            found += [name.name for name in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: relative import"
            found.append(node.module or "")
    return found


@pytest.mark.parametrize("package", sorted(LEFT))
def test_a_package_imports_only_what_stands_to_its_left(package: str) -> None:
    for path in sorted((TOP / package).rglob("*.py")):
        for module in imports(path):
            parts = module.split(".")
            if parts[0] == "idunno" and len(parts) > 1:
                assert parts[1] in LEFT[package] | {package}, f"{path.relative_to(TOP)} imports {module}"


def test_clients_use_only_promised_calls() -> None:
    for folder in ("client", "fs", "cli", "sdfs/client"):
        for path in sorted((TOP / folder).rglob("*.py")):
            between_nodes = {f"idunno.{package}.messages" for package in ("coordinator", "sdfs.core", "scheduler.core")}
            assert not between_nodes & set(imports(path)), f"{path.relative_to(TOP)}: see api.py beside it"


def test_every_package_has_its_place() -> None:
    found = {path.name for path in TOP.iterdir() if (path / "__init__.py").exists()}
    assert found == set(LEFT)


def test_folders_of_a_package_import_each_other_in_one_direction() -> None:
    folders = {
        ".".join(["idunno", *path.relative_to(TOP).with_suffix("").parts]): path.parent for path in TOP.rglob("*.py")
    }
    needs: dict[Path, set[Path]] = {folder: set() for folder in folders.values()}
    for path in TOP.rglob("*.py"):
        for module in imports(path, types_too=False):
            found = folders.get(module)
            same_package = found is not None and found.relative_to(TOP).parts[:1] == path.relative_to(TOP).parts[:1]
            if found is not None and same_package and found != path.parent:
                needs[path.parent].add(found)
    assert list(TopologicalSorter(needs).static_order())  # raises CycleError, which names the circle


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


def test_nothing_from_outside_is_unpickled_or_evaluated() -> None:
    for path in TOP.rglob("*.py"):
        for module in imports(path):
            assert module.split(".")[0] not in ("pickle", "marshal", "shelve", "dill", "cloudpickle"), path
        for node in nodes(path):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                assert node.func.id not in ("eval", "exec"), f"{path}: {ast.unparse(node)}"
