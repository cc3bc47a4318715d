# Which workers have a model loaded, as reported to users.
#
# Rule 1: nothing is reported as long as all workers have room for all models with work. What is
#         loaded is the workers' own business then.
from __future__ import annotations

from collections import defaultdict

from idunno.base.ids import NodeId
from idunno.base.text import some_of
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.placement.load_costs import format_size
from idunno.scheduler.core.placement.placement import GPU_HINT, MEMORY_HINT

NAMES_SHOWN = 8


def waits_for_memory(dispatch: Dispatch, model: str, version: int, spread: float = 0.0) -> str:
    """Why workers that serve the version do not work for it now: they load it, or other models have
    their memory. "" when neither is so, or when it has no work. `spread`: of the rates, if
    known."""
    if not dispatch.queues.ready_of_model(model):
        return ""
    loaded, loading = list[str](), list[str]()
    others: defaultdict[str, list[str]] = defaultdict(list)  # model -> workers that have loaded it instead
    limits: set[int] = set()
    for worker in dispatch.workers.values():
        seen = dispatch.switching.loaded_view(worker.node)
        if seen is None or version not in worker.ready.get(model, ()):
            continue
        if (model, version) in seen.models:
            loaded.append(worker.name)
        elif (model, version) in seen.loading:
            loading.append(worker.name)
        elif not dispatch.switching.has_room(worker.node, model, version):
            if dispatch.gpus.fits(worker.node, (model, version), seen.models | seen.loading):
                limits.add(seen.memory)
            for lease in worker.leases.values():
                others[lease.head.model].append(worker.name)
    if loading and not loaded:
        took_ms = dispatch.switching.load_ms(model, version)
        took = f", which took {took_ms / 1000:.1f} s last time" if took_ms is not None else ""
        return f"{_listed(loading)} {'is' if len(loading) == 1 else 'are'} loading {model}{took}"
    if not others:
        return ""
    works = {model: [*loaded, *loading]} if loaded or loading else {}
    works |= dict(list(others.items())[:NAMES_SHOWN])
    now = ", ".join(f"{_listed(names)} for {name}" for name, names in works.items())
    memory = " and ".join(format_size(limit) for limit in sorted(limits)) or "the memory of the GPUs"
    apart = f", and their rates are {spread:.0%} apart" if spread else ""
    return (
        f"models take turns, because they do not fit together into {memory} (running now: {now}){apart}; "
        f"{MEMORY_HINT if limits else GPU_HINT} would help"
    )


def loaded_on(dispatch: Dispatch, node: NodeId) -> list[str]:
    """The models that the worker has loaded, by name. Those of old releases load all that they
    hold."""
    seen, worker = dispatch.switching.loaded_view(node), dispatch.workers.get(node)
    if seen is not None:
        return sorted({model for model, _ in seen.models})
    return sorted(worker.loaded) if worker is not None else []


def _listed(names: list[str]) -> str:
    return some_of(sorted(set(names)), NAMES_SHOWN)
