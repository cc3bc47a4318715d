# The format of HTTP API keys: "idunno_http_" and 52 characters. They go into a header, so those are
# only a-z and 2-7. And the rights of a limited key (decision 14).
#
# Rule 1: the cluster stores only the hash of the whole text. The text has 256 random bits, so a
#         plain SHA-256 is enough, and a look-up by it needs no comparison in constant time.
from __future__ import annotations

import base64
import fnmatch
import hashlib
import re
import secrets
from collections.abc import Iterable, Sequence
from typing import Final

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX
from idunno.wire.calls import Actor
from idunno.wire.tokens import Entropy

PREFIX: Final = "idunno_http_"
_ID_BYTES, _SECRET_BYTES = 6, 32
REQUESTS_PER_S: Final = 1_000
"""For a key that names no other limit. One program then leaves room for the others of a node."""

PREDICT: Final = "predict"
JOBS: Final = "jobs"
FEEDBACK: Final = "feedback"
METRICS: Final = "metrics"
ACTIONS: Final = (PREDICT, JOBS, FEEDBACK, METRICS)
GRANTS: Final = frozenset((FEEDBACK, METRICS))
"""An admin gives these whatever the key's user may do."""
ALL_MODELS: Final = "*"
MODELS_MAX: Final = 64
NAME_CHARS_MAX: Final = 200
"""No model has a longer name, and a body may hold one of megabytes."""

_is_pattern: Final = re.compile(r"[A-Za-z0-9*?][A-Za-z0-9._*?-]{0,62}").fullmatch


def make_key(rng: Entropy = secrets) -> tuple[str, str, bytes]:
    """A new key: its text (shown once), its public id, and its hash (stored)."""
    text = PREFIX + base64.b32encode(rng.token_bytes(_SECRET_BYTES)).decode("ascii").rstrip("=").lower()
    return text, rng.token_bytes(_ID_BYTES).hex(), hash_key(text.encode())


def hash_key(text: bytes) -> bytes:
    return hashlib.sha256(text).digest()


class Rights:
    """Without actions, nothing is limited. `models`: names or patterns, of applications too."""

    __slots__ = ("_checked", "_matches", "allow", "is_limited", "models")

    def __init__(self, allow: Sequence[str] = (), models: Sequence[str] = ()) -> None:
        self.allow, self.models, self.is_limited = allow, models, bool(allow)
        self._matches = re.compile("|".join(map(fnmatch.translate, models))).fullmatch
        self._checked: str | None = None  # the last name that passed: matching takes 1 % of a small request

    def __str__(self) -> str:
        return f"{', '.join(self.allow)} for {', '.join(self.models)}" if self.is_limited else "all"

    @property
    def covers_all(self) -> bool:
        return not self.is_limited or ALL_MODELS in self.models

    def covers(self, name: str) -> bool:
        if not self.is_limited:
            return True
        return len(name) <= NAME_CHARS_MAX and self._matches(name.removeprefix(APPLICATION_PREFIX)) is not None

    def visible(self, names: Iterable[str]) -> list[str]:
        """Those that it covers, sorted."""
        return sorted(filter(self.covers, names))

    def variants(self, variants: Iterable[str]) -> list[str]:
        """Those of an application's MODEL@VERSION that it covers."""
        return [variant for variant in variants if self.covers(variant.partition("@")[0])]

    def check(self, name: str) -> None:
        """Raises PermissionDenied. Call it before the name is looked up."""
        if name != self._checked and self.is_limited:
            if not self.covers(name):
                raise self.refusal()
            self._checked = name

    def refusal(self) -> PermissionDenied:
        """The same for every cause, so that it tells nothing about other models."""
        return PermissionDenied(f"this key allows only {self}: for anything else, create another key")


UNLIMITED: Final = Rights()


def check_rights(allow: Sequence[str], models: Sequence[str], *, names_apps: bool) -> None:
    """`names_apps`: as in TokenRecord. Raises InvalidArgument."""
    for action in allow:
        if action not in ACTIONS or allow.count(action) > 1:
            raise InvalidArgument(f"a key cannot allow {action[:40]!r}: choose from {', '.join(ACTIONS)}, each once")
    if allow and not models:
        raise InvalidArgument(
            f"a key with actions needs models: name them, or give '{ALL_MODELS}' for all, as in `--model churn`"
        )
    if models and not allow and not names_apps:
        raise InvalidArgument(
            f"a key with models needs actions: allow one of {', '.join(ACTIONS)}, as in `--allow predict`"
        )
    if len(models) > MODELS_MAX:
        raise InvalidArgument(f"a key names at most {MODELS_MAX} models: use a pattern, such as 'shop-*'")
    for model in models:
        if not _is_pattern(model):
            raise InvalidArgument(
                f"{model[:80]!r} is not the name of a model or application, or a pattern with * and ?: give one "
                "name for each model, without a version"
            )


def actor_name(user: str, key: str) -> str:
    """The name under which a limited key owns its jobs and uploads. No user can have it."""
    return f"{user}@{key}"


def user_of(actor: Actor) -> str:
    """The actor's name, or for a limited key that of its user."""
    return actor.name.removesuffix(f"@{actor.key}")


def is_limited(actor: Actor) -> bool:
    return user_of(actor) != actor.name
