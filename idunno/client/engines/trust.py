"""Whether a version may run outside the sandbox, and which bytes it consists of (decision 59).

The driver decides once. Executors load the kind that it has judged, from files with these hashes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.base.ids import check_file_name
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.client.engines.requests import Plan
from idunno.client.files.files import read_file
from idunno.client.serving.stored import other_owners, own_settings
from idunno.features.config.client import stored_config
from idunno.models.hosted.volumes import has_a_volume
from idunno.models.kinds import WITHOUT_CODE, upstream
from idunno.models.kinds.files import ENTRY
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel
from idunno.sdfs.core.block_id import block_id

PREDICTING: Final = ("", "predict", "predict_proba", "predict_log_proba", "apply")
"""`--api` may name any method of a booster, such as one that writes a file."""
ENTRY_BYTES_MAX: Final = 64 * 1024


class PinnedFile(msgspec.Struct, frozen=True):
    path: str  # in the model's folder
    name: str  # in the file store
    version: int
    blocks: tuple[tuple[str, int], ...]  # the hash and the size of each

    @property
    def size(self) -> int:
        return sum(size for _, size in self.blocks)


class PinnedModel(msgspec.Struct, frozen=True):
    kind: str
    files: tuple[PinnedFile, ...]
    variables: dict[str, str] | None = None  # they replace those in its ENTRY


class _Entry(msgspec.Struct):
    entry: str = ""
    api: str = ""


async def pin(client: Base, plan: Plan, *, trust: bool | str | Sequence[str]) -> PinnedModel:
    """Raises PermissionDenied if the version needs `trust`, InvalidArgument, NotFound."""
    stored = await client._call(STORED_MODEL, ByVersion(plan.model, plan.version))
    files = [
        PinnedFile(check_file_name(file.path), file.name, file.version, tuple(blocks))
        for file, blocks in zip(stored.files, stored.blocks, strict=True)
    ]
    if not stored.needs.container:
        files += _fetched_files(plan.model, stored)
    pinned = PinnedModel(stored.runtime, tuple(files))
    if pinned.kind == upstream.KIND:
        raise InvalidArgument(f"{plan.model} stands for servers that only the cluster may call: omit local=True")
    if stored.needs.container:
        raise InvalidArgument(f"{plan.model} runs in a container, which only the cluster starts: omit local=True")
    name = await stored_config(client, plan.model)
    config = name.config
    if names := sorted({*stored.access.secret_names, *config.secrets}):
        raise InvalidArgument(
            f"{plan.model} has secrets ({some_of(names)}), which stay in the cluster: omit local=True"
        )
    if name.has_volume:
        has = has_a_volume(plan.model, is_kept=name.has_only_kept_files)
        raise InvalidArgument(f"{has}, which stays on its worker: omit local=True")
    authors = stored.other_authors
    if pinned.kind not in WITHOUT_CODE and (config.env or stored.ceded or stored.own_settings):
        pinned = msgspec.structs.replace(pinned, variables=config.env | (await own_settings(client, stored)).env)
        if config.env and authors is not None:  # a variable can make code run other code
            authors = [*authors, *await other_owners(client, stored)]
    trusted = {trust} if isinstance(trust, str) else set(() if isinstance(trust, bool) else trust)
    others = None if authors is None else sorted(set(authors) - trusted)
    if trust is True or others == []:
        return pinned
    if why := why_code(pinned, await _entry_of(client, pinned)):
        whose = f"it comes from {', '.join(others)}" if others else "the cluster does not report who has deployed it"
        how = f"trust={sorted({*trusted, *others})} for these users, or trust=True for any" if others else "trust=True"
        raise PermissionDenied(
            f"version {plan.version} of {plan.model} can carry code ({why}), and {whose}. With local=True that code "
            f"runs outside the sandbox, with all rights of your executors: to allow that, pass {how}"
        )
    return pinned


def _fetched_files(model: str, stored: StoredModel) -> list[PinnedFile]:
    """They are the only private files of a version without a container."""
    if any(file.path not in stored.fetched_blocks for file in stored.private_files):
        raise PermissionDenied(f"only the owners of {model} may read its fetched files: omit local=True")
    return [
        PinnedFile(check_file_name(file.path), file.name, file.version, tuple(stored.fetched_blocks[file.path]))
        for file in stored.private_files
    ]


def why_code(model: PinnedModel, entry: bytes) -> str:
    """Why the version can carry code; "" if it cannot. `entry`: the content of ENTRY."""
    if model.kind not in WITHOUT_CODE:
        return f"it is of kind {model.kind}"
    try:
        opened = msgspec.json.decode(entry, type=_Entry)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return f"its {ENTRY} cannot be read"
    if opened.entry not in ("", *(file.path for file in model.files)):
        return "it opens a file that is not its own"
    return "" if opened.api in PREDICTING else f"it calls the method {opened.api[:40]!r}"


async def _entry_of(client: Base, model: PinnedModel) -> bytes:
    file = next((file for file in model.files if file.path == ENTRY), None)
    if file is None:
        return b"{}"
    if not 0 < file.size <= ENTRY_BYTES_MAX:
        return b""
    content = await read_file(client, file.name, client._deadline(), file.version)
    if file.blocks != ((block_id(content), len(content)),):
        raise Conflict(f"{file.name} has just been replaced: make the predictor again")
    return content
