"""Sees that a pin is too old to have a wheel for the sandbox, before a worker finds that out."""

from __future__ import annotations

import platform

from idunno.base.text import some_of
from idunno.models.findings import Finding, Gain
from idunno.models.kinds.files import requirements_in
from idunno.models.known import pythons
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.advice.attempts import Attempt
from idunno.planner.dockerfiles.base_image import limits_of_pins


def old_pins(attempt: Attempt) -> list[Finding]:
    """At most one. As elsewhere, this Python stands for the workers'. Raises OSError."""
    options, found = attempt.options, attempt.found
    if found is None or options.container or options.relax:
        return []
    lines = lines_of(requirements_in(found.files))
    own_wheels = {
        name_of(one.name.rpartition("/")[2].partition("-")[0]) for one in found.files if one.name.endswith(".whl")
    }
    python = ".".join(platform.python_version_tuple()[:2])
    pins = [pin for pin, limit in limits_of_pins(lines) if not pythons.allows(limit, python)]
    if lacking := [pin for pin in pins if name_of(pin) not in own_wheels]:
        text = f"PyPI has no wheel of {some_of(lacking)} for Python {python}, and the sandbox installs only wheels"
        return [Finding.outside_container(Gain.ANY_PACKAGES, text)]
    return []
