"""The steps of a run: the moments before, within and after each call of a store."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable

from idunno.jobs.store import STAGED, Store
from tests.simulation.datasets.site import Site
from tests.simulation.machine import Machine


class Steps:
    """A step has a name such as "after list in/ 2", whose number counts its repetitions."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.taken: list[str] = []
        self.on_step: list[Callable[[str, Machine], None]] = []  # what they raise is the store's error
        self.on_staged: Callable[[bytes], None] = lambda content: None
        self.hidden: set[str] = set()  # from the next listing of the input
        self.unstoppable: defaultdict[Machine, set[str]] = defaultdict(set)
        """The URLs of changes under way that have no staged file which others could delete."""
        self._counts = Counter[str]()
        site.world.on_made.append(self._made)
        site.lake.after_comparison = lambda call, url: self.take(f"within {call}", url)

    def reset(self) -> None:
        self.taken = []
        self._counts.clear()

    def machine(self) -> Machine | None:
        """On which the caller runs."""
        loop = asyncio.get_running_loop()
        return next((machine for machine in self.site.world.machines if machine.loop is loop), None)

    async def take(self, what: str, url: str) -> None:
        if (machine := self.machine()) is not None:
            name = f"{what} {STAGED.sub('.staged', url.removeprefix(self.site.root))}"
            self._counts[name] += 1
            self.taken.append(step := f"{name} {self._counts[name]}")
            self.site.world.trace.tell(step, machine=machine.name)
            for callback in list(self.on_step):
                callback(step, machine)
        await asyncio.sleep(0.000_1)  # here the machine dies or freezes

    def _made(self, machine, node) -> None:
        of = node.locations.of
        node.locations.of = lambda user: _SteppedStore(of(user), self, machine)


class _SteppedStore:
    def __init__(self, store: Store, steps: Steps, machine: Machine) -> None:
        self._store, self._steps, self._machine = store, steps, machine
        self._unstoppable = steps.unstoppable[machine]

    async def list(self, folder):
        files, hidden = await self._call("list", "", folder), set()
        if folder.endswith("/in/"):
            hidden, self._steps.hidden = self._steps.hidden, set()
        return [file for file in files if file.name not in hidden]

    async def stat(self, folder, name):
        return await self._call("stat", name, folder, name)

    async def fetch(self, folder, copies, path):
        await self._call("fetch", copies[0].file.name, folder, copies, path)

    async def digests(self, folder, files):
        return await self._call("digests", files[0].name, folder, files) if files else []

    async def stage(self, folder, name, path):
        self._steps.on_staged(self._machine.disk.content(path))
        staged = await self._call("stage", name, folder, name, path)
        if not STAGED.search(staged):
            self._unstoppable.add(folder + name)
        return staged

    async def publish(self, folder, name, staged, replaces):
        version = await self._call("publish", name, folder, name, staged, replaces)
        self._unstoppable.discard(folder + name)
        return version

    async def discard(self, folder, name, staged):
        await self._call("discard", name, folder, name, staged)

    async def delete(self, folder, files):
        urls = {folder + file.name for file in files}
        self._unstoppable |= urls
        await self._call("delete", files[0].name, folder, files)
        self._unstoppable -= urls

    async def probe_conditions(self, folder):
        return await self._store.probe_conditions(folder)

    async def _call(self, method, name, folder, *args):
        await self._steps.take(f"before {method}", folder + name)
        result = await getattr(self._store, method)(folder, *args)
        await self._steps.take(f"after {method}", folder + name)
        return result
