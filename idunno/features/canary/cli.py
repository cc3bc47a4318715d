# The option --rule, and the section on a canary's rule in `idunno models NAME`.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import click

from idunno.base.errors import InvalidArgument

if TYPE_CHECKING:
    from idunno.scheduler.api.canary import CanaryReport

NO_RULE: Final = "none"


def check_rule(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    """The rule with its defaults written out."""
    if text is None or text == NO_RULE:
        return text
    from idunno.features.canary.core import rules

    try:
        return rules.text_of(rules.parse(text))
    except InvalidArgument as error:
        raise click.BadParameter(str(error)) from None


def lines(report: CanaryReport | None) -> Iterator[str]:
    if report is None:
        return
    from idunno.features.canary.core.rules import text_of

    when = f" on {report.decided[:10]} at {report.decided[11:19]} UTC" if report.decided else ""
    if report.by_rule:
        yield f"canary rule for version {report.version} against version {report.stable}: {text_of(report.rule)}"
    else:
        yield f"rollout of version {report.version}"
    yield f"  {report.state}{when}: {report.reason}"
    yield from (f"  {check.name:<8}  {check.result:<6}  {check.text}" for check in report.checks)
