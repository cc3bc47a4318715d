"""Bugs that somebody could put into dataset jobs, each with a case in which it does harm."""

from __future__ import annotations

from unittest.mock import AsyncMock, patch

from idunno.jobs.datasets import manifest
from idunno.worker.datasets import commit, plan
from idunno.worker.datasets.output import Output
from tests.simulation.datasets.trials import Case

_delete, _write = Output.delete, Output.write


async def _put_unconfirmed(self, name, path, replaces):
    return await self._store.publish(self._folder, name, await self._store.stage(self._folder, name, path), replaces)


async def _delete_all_but_success(self, files):
    await _delete(self, [file for file in files if file.name != manifest.SUCCESS])


async def _write_no_pending_parts(self, name, content, replaces):
    return await _write(self, name, content.replace(b'"pending"', b'"done"'), replaces)


BUGS = {  # the bug, its case, and what the check says
    "part renamed without confirmation": (
        lambda: patch.object(Output, "_put", _put_unconfirmed),
        Case("folder", "second", "overtaken", "before stage out/changed.jsonl.00000.jsonl 1"),
        "does not list it as pending",
    ),
    "deletion before second listing": (
        lambda: patch.object(commit, "check_gone", AsyncMock()),
        Case("s3", "second", "listing_flickers", "before list in/ 1"),
        "loses rows whose input is there",
    ),
    "group shrunk before second listing": (
        lambda: patch.object(plan, "check_gone", AsyncMock()),
        Case("sdfs", "texts", "listing_flickers", "before list in/ 1"),
        "loses rows whose input is there",
    ),
    "staged files stay": (
        lambda: patch.object(manifest, "staged_files", lambda files: []),
        Case("folder", "second", "overtaken", "within publish out/changed.jsonl.00000.jsonl 1"),
        "does not list it as pending",
    ),
    "success marker stays": (
        lambda: patch.object(Output, "delete", _delete_all_but_success),
        Case("sdfs", "second", "client_lost", "before list in/ 1"),
        "is written beside _SUCCESS",
    ),
    "parts not listed as pending": (
        lambda: patch.object(Output, "write", _write_no_pending_parts),
        Case("s3", "first", "client_lost", "before list in/ 1"),
        "does not list it as pending",
    ),
}
