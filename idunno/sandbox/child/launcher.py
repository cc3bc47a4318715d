# Starts every process for a model, an installer or a training job: `python -P -S launcher.py MODULE
# PLAN ARGUMENT...` sandboxes itself, and calls the module's `main`.
#
# Rule 1: the interpreter is one that the node has found. An environment's folder has none, because
#         a wheel could replace it.
# Rule 2: no user code runs before the process is sandboxed, not even a .pth file. What is lent to
#         another Python counts as such, because the model's own wheels may have supplied it.
# Rule 3: a sandboxed process cannot store bytecode. So it imports the node's own code first, unless
#         it has an environment, whose packages must take precedence.
from __future__ import annotations

import gc
import importlib
import json
import os
import resource
import site
import sys
from typing import Any, Final, NamedTuple

FLAGS: Final = ("-P", "-s", "-S", "-u")
"""Not -I, which ignores the hash seed. Python gets no other variable of its own."""
HAS_CONTAINER: Final = "IDUNNO_HAS_CONTAINER"
"""This variable is set in a process that has one."""
PACKAGES: Final = "IDUNNO_PACKAGES"
"""The variable with the folder of a process's environment, if it has one."""
UNPACKER: Final = "idunno.worker.environments.unpack_process"
"""It is forked for each wheel, and needs only the standard library."""


class Plan(NamedTuple):
    parent: int
    prefix: str
    """`sys.prefix` of its interpreter."""
    path: list[str]
    """Where the node finds modules."""
    environment: str
    """The folder with the packages to use instead; "": none."""
    is_confined: bool
    read: list[str]
    listed: list[str]
    write: str
    network: bool
    file_bytes_max: int
    listens: bool
    """It may listen on a Unix socket."""
    devices: tuple[str, ...] = ()
    is_nvidia: bool = False
    """Both as in `confine`."""
    gpu_path: tuple[str, ...] = ()
    """Where a process with a GPU finds the packages for it."""
    ports: tuple[int, ...] = ()
    """As in `confine`."""
    supervisor: int | None = None
    """The descriptor for `hand_over_connects`."""
    container: tuple[Any, ...] = ()
    """The ContainerPlan of a process with a container, in whose network it then is."""
    volume: str = ""
    """As in `confine`."""
    lent: str = ""
    bytecode: str = ""
    """Both as in Environment."""
    sender: int | None = None
    earlier: tuple[str, ...] = ()
    """Both as in VolumeMount, for a process without a container."""
    directory: str = ""
    """The node's, which the mount then covers."""


def launch() -> None:
    gc.disable()  # modules last as long as the process, so searching them finds nothing
    module, plan = sys.argv[1], Plan(*json.loads(sys.argv[2]))
    del sys.argv[1:3]
    standard = list(sys.path)
    sys.prefix = sys.exec_prefix = plan.prefix
    site.setquit()
    for stream in (sys.stdout, sys.stderr):  # one write for each line, not one for each word
        stream.reconfigure(line_buffering=True, write_through=False)  # type: ignore[union-attr]
    package = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    sys.path.append(os.path.dirname(package))
    from idunno.base.open_files import lower_limit
    from idunno.ipc.parent import die_with
    from idunno.sandbox.child import packages, restrictions
    from idunno.sandbox.child.confine import confine, hand_over_connects

    die_with(plan.parent)
    restrictions.own_folder = plan.write
    if plan.sender is not None or plan.earlier:
        _make_mounts(plan)
    if plan.container:
        from idunno.sandbox.child import container

        with container.joining(container.ContainerPlan(*plan.container)):
            os.environ[HAS_CONTAINER] = "1"
            _import_own_code(module, plan, package)  # meanwhile, which shortens each start
    else:
        _import_own_code(module, plan, package)
    for limit, most in ((resource.RLIMIT_CORE, 0), (resource.RLIMIT_FSIZE, plan.file_bytes_max)):
        hard = resource.getrlimit(limit)[1]
        resource.setrlimit(limit, (most if hard == resource.RLIM_INFINITY else min(most, hard),) * 2)
    if plan.is_confined:
        confine(
            read=plan.read,
            listed=plan.listed,
            write=plan.write,
            volume=plan.volume,
            network=plan.network,
            ports=plan.ports,
            listens=plan.listens,
            devices=plan.devices,
            is_nvidia=plan.is_nvidia,
        )
        restrictions.applied = restrictions.Restrictions(plan.write, plan.network, tuple(plan.ports))
    if plan.supervisor is not None:
        hand_over_connects(plan.supervisor)
    lower_limit()  # only now, because `confine` holds descriptors above it
    if plan.environment:
        os.environ[PACKAGES] = plan.environment
        packages.use_libraries(plan.environment, plan.write)
        if plan.lent:
            packages.import_lent("msgspec", [*standard, plan.lent])
        packages.use_environment(plan.environment, standard, plan.path, plan.lent)
    entry = importlib.import_module(module)
    gc.freeze()
    gc.enable()
    entry.main()


def _make_mounts(plan: Plan) -> None:
    """Few processes need these modules."""
    from idunno.sandbox import namespaces
    from idunno.sandbox.fuse import in_sandbox
    from idunno.sandbox.volumes import earlier_homes

    try:
        with namespaces.own_mounts():
            earlier_homes.link(plan.earlier, os.path.dirname(plan.write))
            if plan.sender is not None:
                in_sandbox.enter(plan.sender, plan.directory, plan.write, plan.volume)
        os.chdir(plan.write)  # it is still in the folder below these mounts
    except OSError as error:
        sys.exit(f"its volume cannot be mounted: {error}; `idunno doctor` names the fix")


def _import_own_code(module: str, plan: Plan, package: str) -> None:
    """Rule 3."""
    if module != UNPACKER:
        _prepare_imports(plan, package)
    if not plan.environment:
        importlib.import_module(module)


def _prepare_imports(plan: Plan, package: str) -> None:
    """Make the node's packages usable in the sandbox. `package`: the folder of idunno's code."""
    from idunno.sandbox.child import bytecode, packages, stand_ins
    from idunno.sandbox.child.start_method import fork_by_default

    bytecode.store(package, plan.bytecode)
    if plan.is_confined:
        stand_ins.install()  # before any module binds the originals
    else:  # only then can it start processes
        fork_by_default()
    if plan.gpu_path:
        packages.use_gpu_packages(plan.gpu_path)
    if not plan.environment:
        packages.use_node_packages(plan.path)
    elif not plan.lent:
        packages.import_lent("msgspec", plan.path)  # the protocol must not depend on a model's


if __name__ == "__main__":
    launch()
