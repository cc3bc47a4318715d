"""Whether `apply` deploys a model that it follows (decision 27)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from idunno.scheduler.api.applications import DeployHistory
from idunno.scheduler.api.calls import FROM_FILE

REJECTIONS: Final = {
    "rollback": "was rolled back",
    "rule": "was rolled back by its rule",
    "replay": "was refused by its strict replay",
    "files": "was rolled back when the serving version began to keep files",
}


class Verdict(NamedTuple):
    why_not: str = ""  # "": deploy it
    ends_rollout: bool = False
    may_configure: bool = False  # the file's settings are meant for the serving version


def decide(
    history: DeployHistory, fingerprint: str, alias: str, *, is_serving: bool = False, old: Sequence[str] = ()
) -> Verdict:
    """`is_serving`: the serving version is known to be this model, also without a fingerprint.
    `old`: the fingerprints that an earlier release may have given it."""
    same = {past.version: past for past in history.deploys if past.fingerprint in (fingerprint, *old)}
    if history.coming in same:
        return Verdict(f"is in a rollout as version {history.coming}")
    # A rule must not promote what is no longer asked for. Rollouts begun by hand stay.
    is_obsolete = any(
        past.version == history.coming and past.followed.startswith(FROM_FILE) for past in history.deploys
    )
    if history.serving and (is_serving or history.serving in same):
        return Verdict(f"already serves as version {history.serving}", is_obsolete, may_configure=True)
    if same and (last := same[max(same)]).rejected:
        why = (
            f"{REJECTIONS.get(last.rejected, 'was rejected')} as version {last.version}; `idunno deploy` tries it again"
        )
        return Verdict(why, is_obsolete, may_configure=True)
    chosen = [
        past.version
        for past in history.deploys
        if not past.rejected and (past.followed == alias or past.followed.startswith(FROM_FILE))
    ]
    newest = max(history.serving, history.coming)
    if alias and chosen and chosen[-1] in same and chosen[-1] < newest:
        return Verdict(f"has not moved since version {newest} was deployed by hand in its place")
    return Verdict()
