"""How `idunno models` shows what a deployment takes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from idunno.base.text import some_of
from idunno.cli.common import render

if TYPE_CHECKING:
    from idunno.features.footprints.api import Footprint


def memory_cell(footprint: Footprint | None) -> str:
    if footprint is None:
        return "?"
    total = render.size(sum(footprint.memory.values())) if footprint.memory else ""
    return " + ".join(filter(None, [total, "?" if footprint.memory_unknown else ""])) or "none"


def disk_cell(footprint: Footprint | None) -> str:
    return "?" if footprint is None else render.size(footprint.disk)


def lines(footprint: Footprint | None, *, has_image: bool, has_volume: bool) -> Iterator[str]:
    if footprint is None:
        return
    nodes = [f"{render.size(size)} on {node}" for node, size in footprint.memory.items()]
    nodes += [f"not known on {node}" for node in footprint.memory_unknown]
    yield "memory and disk"
    yield (
        f"  memory: {memory_cell(footprint)} ({some_of(nodes)})"
        if nodes[1:]
        else f"  memory: {some_of(nodes) or 'none'}"
    )
    what = "its versions and the copies of its volume" if has_volume else "its versions"
    yield f"  disk: {disk_cell(footprint)}"
    yield f"    {render.size(footprint.stored)} in the file store for {what}, before replication"
    if footprint.stored_shared:
        yield f"    other deployments share {render.size(footprint.stored_shared)} of that"
    if footprint.on_workers:
        disks = some_of([f"{render.size(size)} on {node}" for node, size in footprint.on_workers.items()])
        parts = ["unpacked image"] * has_image + ["volume"] * has_volume
        yield f"    {disks} for its {' and '.join(parts) or 'former image or volume'}"
