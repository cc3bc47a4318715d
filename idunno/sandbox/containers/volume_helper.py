"""The process that does a node's work on a volume's files (worker/storage/helper.py).

It has the rights over subordinate ids, if a container's files need them. A request is a line of
JSON with a method of Jobs and its arguments, and a response is a line with the result. An error
ends the process. It names no file, since a name may be anybody's data.
"""

from __future__ import annotations

import json
import signal
import sys
import threading
import time
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from idunno.base.errors import Corrupt
from idunno.base.os_errors import is_dir
from idunno.ipc.parent import die_with
from idunno.sandbox.child.pidfds import pidfd_open, pidfd_send_signal
from idunno.sandbox.containers.users import new_users
from idunno.sandbox.kept import baselines, loans, measuring, resets, sets, taking, unchanged, view
from idunno.sandbox.volumes import incoming, owners, packing, parts, places, trees
from idunno.sandbox.volumes.layout import FILES, MIRROR
from idunno.sandbox.volumes.mirror import Mirror

MIRROR_RESERVE_BYTES: Final = 2 * 1024**3
"""What a mirror leaves of the disk: twice the amount below which apps may write no more."""
CHECK_S: Final = 0.5
MOVES_S: Final = 120.0
"""How long a copy waits for a loan to begin or end."""


class Jobs:
    """The work on the folder of a volume, set or process. `root_id`: see `owners.in_container`."""

    def __init__(self, folder: Path, root_id: int | None) -> None:
        self._folder, self._files, self._root_id = folder, folder / FILES, root_id
        self._is_mirrored, self._part_bytes = False, 0
        self._deadline_s, self._limit = 0.0, 0
        self._descriptors = ExitStack()  # they last as long as the process

    def measure(self) -> int:
        return view.sizes(self._folder).volume_bytes

    def mirror(self, mapped: list[int]) -> str:
        """Returns the mirror's digest. A start or stop may move the files meanwhile."""
        self._is_mirrored, deadline_s = True, time.monotonic() + MOVES_S
        while True:
            try:
                self._mirror.update(self._files, self._root_id, set(mapped))
                return self._mirror.digest()
            except BlockingIOError:
                if time.monotonic() > deadline_s:
                    raise
            del self._mirror
            time.sleep(CHECK_S)

    def is_mapped(self, mapped: list[int]) -> bool:
        """Whether any file in the mirror is."""
        return self._mirror.has_any(mapped)

    def settle_mirror(self, mapped: list[int]) -> bool:
        try:
            return self._mirror.settle(self._files, set(mapped))
        except BlockingIOError:  # they have moved, so another update is due
            return True

    def mirror_paused(self, mapped: list[int]) -> None:
        self._is_mirrored = True
        self._mirror.update(self._files, self._root_id, set(mapped), is_paused=True)

    def save_mirror(self) -> str:
        """Returns the mirror's digest."""
        self._mirror.save()
        return self._mirror.digest()

    def list_parts(self) -> list[parts.Part]:
        """Of the mirror if this process has updated it, else of the files themselves."""
        self._part_bytes = parts.usual_bytes(self._mirror.stored_bytes if self._is_mirrored else self.measure())
        return parts.listed(self._content(), self._part_bytes)

    def write_parts(self, numbers: list[int]) -> None:
        """Their bytes come before the response."""
        wanted = set(numbers)
        for number, chunk in parts.chunks(self._content(), self._part_bytes):
            if number in wanted:
                sys.stdout.buffer.write(chunk)
            else:  # an upload waits for the end of its part
                sys.stdout.buffer.flush()

    def unpack(self) -> None:
        """The copy follows the request."""
        packing.unpack(sys.stdin.buffer, self._files, self._root_id)

    def unpack_incoming(self, limit: int) -> None:
        """As `unpack`, beside the present files."""
        incoming.unpack(
            sys.stdin.buffer, self._folder, self._root_id, limit, MIRROR_RESERVE_BYTES, view.walk(self._folder)
        )

    def places(self, paths: list[str]) -> list[str]:
        return places.stored_at(self._files, paths)

    def filled(self) -> list[str]:
        return places.Places(self._files, warn=lambda text: None).filled()

    def has_changed_home(self) -> bool:
        return self._changes.has_home()

    def hiding(self, shipped: list[str]) -> list[tuple[str, str]]:
        """Those that the app does not get, each with the name of what it has instead."""
        return [(name, own) for name in shipped if (own := self._changes.hiding(name))]

    def kept_digest(self, name: str, size: int) -> str:
        return self._changes.digest(name, size)

    def plan_reset(self, names: list[str], most: int) -> tuple[list[str], list[str], int]:
        """Those that are not kept, the first of what a reset takes, and the count of that."""
        planned = self._changes.with_stores(names)
        return self._changes.unknown(names), planned[:most], len(planned)

    def reset(self, names: list[str]) -> None:
        resets.reset(self._folder, names)

    def begin_loan(self, process: str, paths: list[str], keeps: bool) -> None:
        loans.begin_loan(self._folder, process, paths, keeps=keeps)

    def begin_takeover(self, process: str, paths: list[str], keeps: bool) -> None:
        loans.begin_takeover(self._folder, process, paths, keeps=keeps)

    def end_loan(self, loaded_ns: int) -> bool:
        return taking.end_loan(self._folder, loaded_ns)

    def drop_unchanged(self) -> None:
        unchanged.drop(self._folder)

    def after_load(self, volume: str) -> bool:
        return baselines.after_load(self._folder, Path(volume) if volume else None)

    def summary(self, loaded_ns: int) -> sets.Summary:
        return sets.summary(self._folder, loaded_ns)

    def tidy_set(self, loaded_ns: int, foreign: list[str]) -> None:
        for path in sets.tidy(self._folder, loaded_ns, foreign):
            _remove(path)

    def remove_folders(self) -> None:
        for path in filter(is_dir, self._folder.iterdir()):
            _remove(path)

    def take_back(self) -> None:
        self.remove_leftovers()  # no later helper has the rights
        owners.take_back(self._files)

    def remove(self) -> None:
        self.remove_leftovers()
        _remove(self._files)

    def remove_leftovers(self) -> None:
        for folder in incoming.leftovers(self._folder):
            _remove(folder)

    def watch(self, runner: int, deadline_s: float, limit: int = 0, delay_s: float = 0.0) -> None:
        """Respond with `measuring.reports`. Kill the runner when the lease ends, which a hanging
        node would not. Each further line has a new deadline, by CLOCK_BOOTTIME, and size limit."""
        self._deadline_s, self._limit = deadline_s, limit
        threading.Thread(target=self._end_at_deadline, args=[pidfd_open(runner)], daemon=True).start()
        threading.Thread(target=self._report_sizes, args=[delay_s], daemon=True).start()
        for line in sys.stdin.buffer:
            self._deadline_s, self._limit = json.loads(line)

    @cached_property
    def _changes(self) -> resets.AppChanges:
        return resets.AppChanges(self._folder, self._descriptors)

    @cached_property
    def _mirror(self) -> Mirror:
        return Mirror(self._folder / MIRROR, MIRROR_RESERVE_BYTES, lambda top: view.walk(top.parent))

    def _content(self) -> parts.Content:
        return self._mirror.content() if self._is_mirrored else packing.content(self._files, self._root_id)

    def _end_at_deadline(self, runner: int) -> None:
        while time.clock_gettime(time.CLOCK_BOOTTIME) < self._deadline_s:
            time.sleep(CHECK_S)
        with suppress(ProcessLookupError):
            pidfd_send_signal(runner, signal.SIGKILL)

    def _report_sizes(self, delay_s: float) -> None:
        for report in measuring.reports(self._folder, delay_s, lambda: self._limit):
            _respond(report)


def _remove(folder: Path) -> None:
    """`rm` cannot enter a folder without permissions, which the walk adds."""
    from idunno.sandbox.containers.commands import remove_folder  # it would double the start of every helper

    with suppress(OSError):
        trees.stored_bytes(folder)
    remove_folder(str(folder))


def _respond(result: object) -> None:
    sys.stdout.buffer.write(json.dumps(result).encode() + b"\n")
    sys.stdout.buffer.flush()


def main(parent: str, folder: str, has_subordinate_ids: str) -> None:
    try:
        root_id = new_users().root_id if has_subordinate_ids else None
        die_with(int(parent))
        jobs = Jobs(Path(folder), root_id)
        for line in sys.stdin.buffer:
            job, *arguments = json.loads(line)
            _respond(getattr(jobs, job)(*arguments))
    except OSError as error:
        sys.exit(error.strerror or str(error))
    except Corrupt as error:
        sys.exit(str(error))
