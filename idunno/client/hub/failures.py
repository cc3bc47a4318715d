# Turns the errors of huggingface_hub into idunno's, each with a next step.
from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from huggingface_hub import constants, errors, get_token, is_offline_mode

from idunno.base.errors import Exhausted, IdunnoError, NotFound, PermissionDenied, Unavailable
from idunno.client.hub.sources import Source

LOG_IN: Final = "run `hf auth login`, or set HF_TOKEN"
_LOCAL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EACCES)


@contextmanager
def explained(source: Source) -> Iterator[None]:
    """Around a call of the library. Unavailable and Exhausted mean that the cache may stand in."""
    try:
        yield
    except Exception as error:  # the library lets the errors of its HTTP client and of Xet through
        raise _explained(error, source) from error


def _explained(error: BaseException, source: Source) -> IdunnoError:
    if isinstance(error, errors.LocalEntryNotFoundError):
        error = error.__cause__ or error
    name, page = Source(source.repository), f"{constants.ENDPOINT}/{source.repository}"
    status = getattr(getattr(error, "response", None), "status_code", 0)
    said = str(getattr(error, "server_message", "") or "")[:200]
    if isinstance(error, errors.GatedRepoError):
        then = "with the account of your token, which must allow reading gated repositories"
        return PermissionDenied(
            f"{name} is gated: accept its terms at {page} {then if get_token() else f'and {LOG_IN}'}"
        )
    if isinstance(error, errors.RevisionNotFoundError):
        return NotFound(f"{name} has no branch, tag or commit {source.revision or 'main'}: see {page}")
    if isinstance(error, errors.RepositoryNotFoundError):
        private = "use a token that may read it" if get_token() else LOG_IN
        return NotFound(f"the hub has no model {name}: check the spelling; if it is private, {private}")
    if status == 401:
        return PermissionDenied(f"the hub does not accept your token for {name}: make a new one, and {LOG_IN}")
    if status == 429:
        higher = "" if get_token() else f"; the limit is higher if you {LOG_IN}"
        return Exhausted(f"the hub's rate limit is reached: try again in five minutes{higher}")
    if 400 <= status < 500:
        refused = NotFound if status == 404 else PermissionDenied
        return refused(f"the hub refuses {source} with status {status}{said and f' ({said})'}: see {page}")
    if isinstance(error, OSError) and error.errno in _LOCAL:
        return Exhausted(
            f"{constants.HF_HUB_CACHE} cannot be written ({error.strerror}): set HF_HOME to another folder"
        )
    if is_offline_mode():
        return Unavailable("HF_HUB_OFFLINE is set")
    why = f"status {status}" if status else f"{type(error).__name__}: {error}"
    return Unavailable(f"the hub at {constants.ENDPOINT} cannot be reached ({why[:400]})")
