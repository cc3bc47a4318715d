"""The source files of idunno: what each imports, and those that a model's process may import."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

TOP = Path(__file__).parents[2] / "idunno"
SANDBOXED = (
    *("sandbox/child/launcher.py", "sandbox/child/fork_server.py", "sandbox/child/trial.py"),
    "worker/environments/unpack_process.py",  # pip runs on the node's Python
    *("runner/**/*.py", "features/training/runner/*.py"),
    # These are imported by their names.
    *("runtimes/**/*.py", "plugins/runtimes/**/*.py", "features/gpus/runner/cuda.py", "features/gpus/runner/vulkan.py"),
)
"""Where the imports of a sandboxed process begin."""


@cache
def nodes(path: Path) -> list[ast.AST]:
    """The statements of a file that the tests look at. Several look at every file."""
    wanted = (ast.Import, ast.ImportFrom, ast.If, ast.Try)
    return [node for node in statements(ast.parse(path.read_bytes())) if isinstance(node, wanted)]


def statements(parent: ast.AST) -> Iterator[ast.AST]:
    """`ast.walk` would spend most of its time on expressions."""
    for block in ("body", "orelse", "finalbody", "handlers", "cases"):
        for node in getattr(parent, block, ()):
            yield node
            yield from statements(node)


@cache
def is_module(name: str) -> bool:
    return name.startswith("idunno.") and TOP.parent.joinpath(*name.split(".")).with_suffix(".py").exists()


def module_of(path: Path) -> str:
    return ".".join(path.relative_to(TOP.parent).with_suffix("").parts)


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
            members = (f"{node.module}.{name.name}" for name in node.names)
            found += [one if is_module(one) or is_module(f"{one}.__init__") else node.module for one in members]
    return found


@cache
def files_of_a_models_process() -> set[Path]:
    """All that a sandboxed process may import, in functions too."""
    by_name = {module_of(path).removesuffix(".__init__"): path for path in TOP.rglob("*.py")}
    found = {path for pattern in SANDBOXED for path in TOP.glob(pattern)}
    waiting = list(found)
    for path in waiting:  # grows during the loop
        if path == TOP / "__init__.py":
            continue  # it imports the client only when a program asks for it
        package = module_of(path).removesuffix(".__init__").rpartition(".")[0]
        new = {by_name[name] for name in (package, *imports(path, types_too=False)) if name in by_name} - found
        found |= new
        waiting += new
    return found
