"""Sees what Hugging Face's client misses in offline mode, in which it opens no socket."""

from __future__ import annotations

from pathlib import Path

from idunno.features.refusals.runner import callers


def is_real_miss(folder: str) -> bool:
    """Call it while the client makes its error. `folder`: the model's.

    Libraries try many optional files of a repository, so for them only a whole one counts."""
    known: dict[str, object] = {}
    for frame in callers.frames():
        if callers.package_of(frame) != "huggingface_hub":
            return _lacks(known.get("storage_folder"), known.get("filename"), is_needed=callers.is_in(folder, frame))
        known = {**frame.f_locals, **known}
    return False


def _lacks(repository: object, file: object, *, is_needed: bool) -> bool:
    if not isinstance(repository, str) or not Path(repository).is_dir():
        return True
    is_not_on_hub = any((commit / str(file)).exists() for commit in Path(repository).glob(".no_exist/*"))
    return is_needed and not is_not_on_hub
