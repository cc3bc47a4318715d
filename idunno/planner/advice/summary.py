"""Sums up the declarations that a version does not apply, with one line for each file."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from idunno.base.text import some_of
from idunno.models.findings import Finding, Kind

WHOLE_MAX: Final = 2
"""So many findings of one file are hardly longer than their summary."""
_NOUNS: Final[dict[str, tuple[str, str]]] = {
    Kind.BASE_IMAGE: ("its base image", "its base images"),
    Kind.SYSTEM_PACKAGES: ("its system packages", "its system packages"),
    Kind.BUILD_STEP: ("a build step", "{} build steps"),
    Kind.COMMAND: ("a command", "{} commands"),
    Kind.VARIABLE: ("a variable", "{} variables"),
    Kind.ENV_FILE: ("an env file", "{} env files"),
    Kind.VOLUME: ("a volume", "{} volumes"),
    Kind.SERVICE: ("other services", "other services"),
    Kind.SETTING: ("some settings", "some settings"),
}
"""For one finding of a kind, and for several."""


def summed_up(findings: Sequence[Finding]) -> list[Finding]:
    """A summary stands where the first of its findings stood."""
    by_file = defaultdict[str, list[Finding]](list)
    for finding in findings:
        if finding.file and finding.kind in _NOUNS:
            by_file[finding.file].append(finding)
    summaries: dict[Finding, Finding] = {}
    for file, group in by_file.items():
        if len(group) > WHOLE_MAX:
            text = f"the sandbox skips {', '.join(_counts(group))}; `--verbose` lists them"
            summaries |= dict.fromkeys(group, Finding.plain(text, file))
    return list(dict.fromkeys(summaries.get(one, one) for one in findings))


def _counts(findings: Sequence[Finding]) -> Iterator[str]:
    for kind, (singular, plural) in _NOUNS.items():
        if group := [one for one in findings if one.kind == kind]:
            count = singular if len(group) == 1 else plural.format(len(group))
            names = some_of([one.subject for one in group if one.subject], 4)
            yield f"{count} ({names})" if names else count
