"""An app with SQLite in a volume, which takes writes while it is deployed, moved and copied."""

from __future__ import annotations

import sqlite3
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from bench.faults.soak.clients import Excused
from bench.faults.soak.journal import Violation, expect
from bench.faults.soak.loads import Load, Placed, World
from tests.cluster.volumes.drill import APP, check_one_at_a_time
from tests.containers.engine import write_files

RECOVERY_S = 5
"""After a holder is ready again, the other nodes may take so long to notice."""


class Volume(Load):
    """Each acknowledged write must stay, none may run twice, and only one process may write.

    Open requests fail with the holder, and each fault may change that. So a fault at a node that
    may hold the volume excuses a failure at any node.
    """

    pause_s = 0.3

    def set_up(self) -> None:
        self.acknowledged: set[str] = set()
        self.clients.command("config", "notes", "--volume", "data/")
        self.deploy(0)

    def deploy(self, label: int) -> None:
        project = write_files(self.inputs.folder / "notes", {"app.py": APP % label, "requirements.txt": "flask\n"})
        # The label keeps it away from n1, which is never killed.
        self.clients.command("deploy", "notes", project, "--web", "app:app", "--require", "big")

    def move(self) -> None:
        self.clients.command("volume", "move", "notes", "--yes")

    def step(self, turn: int) -> None:
        with self.needing_holder():
            response = self.post(self.clients.healthy_host(), f"/web/notes/notes/{turn}", {}, refusal=500)
        # The app raises for a note that it has already.
        expect(response.status_code, 200, note=turn, response=response.text[:500])
        self.acknowledged.add(str(turn))

    def finish(self) -> None:
        self.check_copy()

    def check_copy(self) -> None:
        acknowledged = self.acknowledged.copy()
        with tempfile.TemporaryDirectory(dir=self.inputs.folder) as folder:
            self.clients.command("volume", "get", "notes", folder)
            with closing(sqlite3.connect(f"{folder}/data/notes.db")) as database:
                expect(database.execute("pragma integrity_check").fetchall(), [("ok",)])
                rows = database.execute("select note, process from notes order by rowid").fetchall()
        if lost := acknowledged - {note for note, _ in rows}:
            raise Violation("LOST", count=len(lost), first=min(lost, key=int))
        check_one_at_a_time([process for _, process in rows])

    @contextmanager
    def needing_holder(self) -> Iterator[None]:
        """Excuse a failure during a fault at the holder, but never a wrong or lost write."""
        since = time.monotonic() - RECOVERY_S
        try:
            yield
        except Violation as violation:
            needed = {"models", *Placed.NODES}
            if violation.kind != "FAILED" or all(self.journal.was_healthy(name, since) for name in needed):
                raise
            self.journal.note("volume: unavailable during a fault", **violation.details)
            raise Excused from None


class VolumeChanges(Load):
    """A move, a new version and a checked copy in turn, beside the writes."""

    pause_s = 30

    def __init__(self, world: World, volume: Volume) -> None:
        super().__init__(world)
        self.volume = volume

    def step(self, turn: int) -> None:
        with self.volume.needing_holder():
            if turn % 3 == 0:
                self.volume.move()
            elif turn % 3 == 1:
                self.volume.deploy(turn)
            else:
                self.volume.check_copy()
