"""A site that checks every change of its lake, and the output of every run."""

from __future__ import annotations

import json

from idunno.jobs.datasets.manifest import MANIFEST, SUCCESS
from idunno.jobs.store import STAGED
from idunno.scheduler.api.calls import JobInfo
from idunno.sdfs.core.block_id import block_id
from tests.simulation.datasets.site import Site
from tests.simulation.datasets.steps import Steps
from tests.simulation.fakes.models import SIGNS
from tests.simulation.fakes.requests import answer_to
from tests.simulation.world import World

BYSTANDERS = ("out/.keep", "out2/a.jsonl.00000.jsonl", "outside")
SPLIT_ROWS = 2


def rows_of(*parts: bytes) -> list[tuple]:
    return sorted(tuple(json.loads(line).values()) for part in parts for line in part.splitlines())


class CheckedSite(Site):
    """`texts`: each row is a file of its own, and parts are made of groups."""

    def __init__(self, world: World, store: str, *, texts: bool = False) -> None:
        super().__init__(world, store)
        self.steps = Steps(self)
        self.texts = texts
        self.version = 0  # of the model
        self.changes: list[str] = []  # by nodes, without staged files
        self.late: set[str] = set()  # URLs whose change was under way on a machine that has woken up
        self.is_harmed = False  # by such a change, until the next run
        self._own: dict[str, bytes | None] = {}  # the user's files
        self._run_version = 0
        self._correct: list[list[tuple]] = []  # the rows for each state of the input since the run began
        self._blocks: dict[str, bytes] = {}
        self._mirrored: dict[str, object] = {}
        self._applied = 0
        self.lake.before_change = self._check_change
        if store == "sdfs":
            self.steps.on_staged = self._remember
            world.on_applied.append(self._mirror)

    async def begin(self) -> None:
        await super().begin()
        await self.deploy_next()
        for name in BYSTANDERS:
            await self.put(name, b"the user's")

    async def deploy_next(self) -> None:
        self.version += 1
        await self.deploy("model", b"%b%d" % (SIGNS, self.version), len(self.world.machines))

    async def put(self, name: str, content: bytes | None) -> None:
        if self._own.get(name) != content:
            self._own[name] = content
            self._remember(content or b"")
            self._correct.append(self._expected())
            await super().put(name, content)

    async def write(self, day: int, **tables: int) -> None:
        """Give each table so many new rows. 0 deletes it."""
        for table, rows in tables.items():
            lines = [f"{row} of {table} on day {day}\n".encode() for row in range(rows)]
            if not self.texts:
                await self.put(f"in/{table}.jsonl", b"".join(lines) or None)
                continue
            for row in range(4 * SPLIT_ROWS):
                await self.put(f"in/{table}/{row}.txt", lines[row] if row < rows else None)

    async def start(self, **options) -> str:
        self.steps.reset()
        self._run_version = self.version
        self._correct = [self._expected()]
        return await super().start(batch_size=SPLIT_ROWS, **options)

    async def run(self, **options) -> JobInfo:
        return await self.ended(await self.start(**options))

    async def converge(self) -> None:
        """One more run makes the output right, and a further one has nothing to do."""
        self.late, self.is_harmed = set(), False
        info = await self.run()
        assert info.state == "success", f"the next run has failed: {info.reason}"
        self.check_output()
        listed = {part["name"] for part in self.manifest() if part["state"] == "done"}
        assert self.output().keys() == {*listed, MANIFEST, SUCCESS, ".keep"}, f"files are left: {list(self.output())}"
        self.changes.clear()
        assert (await self.run()).state == "success"
        assert not self.changes, f"a run without work has changed {self.changes}"

    def output(self) -> dict[str, bytes]:
        return self.lake.below(f"{self.root}out/")

    def parts(self) -> dict[str, bytes]:
        return {name: content for name, content in self.output().items() if name.endswith(".jsonl")}

    def manifest(self) -> list[dict]:
        return json.loads(self.output().get(MANIFEST, b'{"parts": []}'))["parts"]

    def check_output(self) -> None:
        """Of a run that has succeeded."""
        if self.is_harmed:
            return
        rows = rows_of(*self.parts().values())
        assert rows in self._correct, f"the output has wrong rows: {sorted(set(rows) ^ set(self._correct[-1]))}"
        assert SUCCESS in self.output(), f"a run has succeeded without {SUCCESS}"

    def _expected(self) -> list[tuple]:
        version = self._run_version
        return sorted(
            (name.removeprefix("in/"), row, version, answer_to(line), f"{SIGNS.decode()}{version}")
            for name, content in self._own.items()
            if name.startswith("in/") and content
            for row, line in enumerate(content.splitlines())
        )

    def _check_change(self, url: str, content: bytes | None) -> None:
        name = url.removeprefix(self.root)
        if STAGED.search(name) or (name in self._own and self._own[name] == content):
            return
        self.changes.append(name)
        if name in self._own or not name.startswith("out/"):
            self.world.found(f"{name} is not the run's, and was changed")
        elif problem := self._problem(name.removeprefix("out/"), content):
            if url not in self.late:
                self.world.found(f"{name} {problem}")
            self.is_harmed = True
        elif content is None and url in self.late:
            self.is_harmed = True

    def _problem(self, name: str, content: bytes | None) -> str:
        pending = {part["name"] for part in self.manifest() if part["state"] == "pending"}
        if name == MANIFEST:
            return "is deleted" if content is None else ""
        if name == SUCCESS:
            return "is written while parts are pending" if content is not None and pending else ""
        if content is not None and name not in pending:
            return "is written, and the manifest does not list it as pending"
        if content is not None and SUCCESS in self.output() and f"{self.root}out/{SUCCESS}" not in self.late:
            return f"is written beside {SUCCESS}"
        parts = self.parts()
        lost = set(rows_of(parts.pop(name, b""))).difference(rows_of(content or b"", *parts.values()))
        return "loses rows whose input is there" if lost.intersection(*self._correct) else ""

    def _remember(self, content: bytes) -> None:
        self._blocks[block_id(content)] = content

    def _mirror(self, machine, node, index, payload) -> None:
        """Copies SDFS into the lake when the first node applies an entry."""
        if index <= self._applied:
            return
        self._applied, namespace = index, node.machine.namespace
        records = {name: namespace.latest(name) for name in namespace.names("lake/", "", 1_000)[0]}
        for name in sorted(records.keys() | self._mirrored.keys()):
            if (record := records.get(name)) != self._mirrored.get(name):
                self.lake.set(f"sdfs:{name}", record and b"".join(self._blocks[one.block] for one in record.blocks))
        self._mirrored = records
