"""Records of processes for a ModelMemory, as a host would keep them."""

from __future__ import annotations

from idunno.worker.processes.life_cycle import Process


def start(memory, key, state="starting", **fields):
    process = Process(state, **fields)
    memory.models[key].records = [*memory.models[key].records, process]
    memory.on_records_changed(key)
    return process


def serve(memory, key, now_ms, load_ms, **options):
    """Its processes have loaded."""
    memory.on_loaded(key, now_ms, load_ms, **options)
    for process in memory.models[key].records:
        process.state = "serving"


def end(memory, key, count=1):
    """So many of its processes have exited."""
    memory.models[key].records = memory.models[key].records[count:]
    memory.on_records_changed(key)
