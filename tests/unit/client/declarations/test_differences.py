"""An app's differences, and their wording, are no part of what `apply` compares."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.client.declarations import models
from idunno.client.sources.provenance import fingerprint_of_files, fingerprints_of_version, with_differences
from idunno.models.findings import Finding
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import ENTRY, made_file
from idunno.sdfs.core.block_id import block_id

OLD_SENTENCE = "Dockerfile: the variable A is not set"
OLD_ENTRY = (
    b'{"entry": "app.py", "api": "", "runtime": "web", "hidden": [], "launch": {"app": "app:app", '
    b'"start": {"differences": ["%b"], "server": "gunicorn", "threads": 1}}}' % OLD_SENTENCE.encode()
)
"""In the form of release 0.6.0."""


def version(entry):
    return FoundModel("web", [made_file(ENTRY, entry)])


@pytest.mark.parametrize(("server", "is_same"), [(b"gunicorn", True), (b"runserver", False)])
@pytest.mark.parametrize("sentences", [[], ["A is missing"]])
@pytest.mark.real_time
async def test_only_what_runs_makes_another_version(monkeypatch, server, is_same, sentences):
    old, new = version(OLD_ENTRY), version(OLD_ENTRY.replace(b"gunicorn", server))
    new = with_differences(new, sentences, list(map(Finding.plain, sentences)))
    stored = SimpleNamespace(
        runtime="web", files=[SimpleNamespace(path=ENTRY)], blocks=[[(block_id(OLD_ENTRY), len(OLD_ENTRY))]]
    )
    monkeypatch.setattr(models, "stored_bytes", AsyncMock(return_value=OLD_ENTRY))
    assert await models._is_version(None, new, stored) == is_same
    assert (fingerprints_of_version(new) == fingerprints_of_version(old)) == is_same
    assert (fingerprint_of_files(old) in fingerprints_of_version(new, [[OLD_SENTENCE]])) == is_same
