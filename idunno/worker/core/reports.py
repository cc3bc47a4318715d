# Makes findings of what a sandboxed process has reported (ipc/refusals.py).
#
# Rule 1: the process is not trusted. A value that no option takes, or that has a secret, is left
#         out, and so is a line that is no Advice. The log has each real warning too.
from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.text import one_line
from idunno.ipc.masking import Mask
from idunno.ipc.refusals import REFUSALS_MAX
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.access import PORTS_MAX
from idunno.models.hosted.downloads import OFFLINE_VARIABLE
from idunno.models.hosted.link_advice import Advice

_LINK: Final = re.compile(r"\w[\w.-]{0,99}:[1-9]\d{0,4}", re.ASCII)
_PYTHON: Final = re.compile(r"3\.\d{1,2}", re.ASCII)
_SUBJECT: Final = re.compile(r"[\w.:,-]{1,300}", re.ASCII)


def reported_in(lines: Iterable[str], mask: Mask) -> tuple[list[Finding], list[Finding]]:
    """The first refusals, and the first causes of exceptions."""
    refusals: list[Finding] = []
    causes: list[Finding] = []
    for line in lines:
        try:
            finding = finding_of(msgspec.json.decode(line, type=Advice), mask)
        except msgspec.DecodeError:
            continue
        (refusals if finding.text else causes).append(finding)
    return refusals[:REFUSALS_MAX], causes[:REFUSALS_MAX]


def finding_of(advice: Advice, mask: Mask) -> Finding:
    gain = Gain.LINKS if advice.needs_link else advice.gain
    remedy = Remedy(
        container=gain if gain in list(Gain) else "",
        fetch=advice.fetch,
        relax=advice.relax,
        ports=tuple(port for port in advice.ports[-PORTS_MAX:] if 0 < port < 65536),
        links=(advice.link,) if _may_show(advice.link, _LINK, mask) else (),
        env=((OFFLINE_VARIABLE, "0"),) if advice.online else (),
        python=advice.python if _PYTHON.fullmatch(advice.python) else "",
    )
    subject = advice.subject if _may_show(advice.subject, _SUBJECT, mask) else ""
    return Finding(_kind_of(advice), "", one_line(mask.text(advice.text)), remedy, subject)


def _may_show(value: str, form: re.Pattern[str], mask: Mask) -> bool:
    return bool(form.fullmatch(value)) and mask.text(value) == value


def _kind_of(advice: Advice) -> Kind:
    if advice.rejects_hosts:
        return Kind.REJECTED_HOSTS
    if advice.ports or advice.fetch or advice.needs_link:
        return Kind.REFUSED_CALL
    if advice.gain == Gain.PROGRAMS:
        return Kind.REFUSED_PROGRAM
    return Kind.OTHER if advice.text else Kind.FAILED_LOAD
