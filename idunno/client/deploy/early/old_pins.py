"""Sees that a pin is too old to have a wheel for the sandbox, before a worker finds that out."""

from __future__ import annotations

import re

from idunno.base.text import some_of
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.kinds import FoundModel
from idunno.models.known import pythons
from idunno.models.requirements import RELAX, applies, split_hashes
from idunno.models.requirements.lines import name_of
from idunno.planner.advice.attempts import Attempt
from idunno.planner.dockerfiles.base_image import limits_of_pins


def old_pins(attempt: Attempt) -> list[Finding]:
    """One finding for all such pins, or none. Its subject is the range of Pythons that has their
    wheels. Raises InvalidArgument."""
    options, found = attempt.options, attempt.found
    if found is None or options.container or options.relax or found.run_files.requirements.mode == RELAX:
        return []
    lacking = {pin: limit for pin, limit in limits_of_pins(_from_the_index(found)) if not pythons.is_supported(limit)}
    if not lacking:
        return []
    text = f"PyPI has no wheel of {some_of(list(lacking))} for Python {pythons.RANGE}, and the sandbox installs only wheels"
    remedy = Remedy(container=Gain.OLDER_PYTHON, relax=True)
    return [Finding(Kind.OTHER, "", text, remedy, subject=",".join(lacking.values()))]


def _from_the_index(found: FoundModel) -> list[str]:
    """The requirements that apply on the oldest Python and have no wheel in the project, each as a
    name and its versions."""
    wheels = [one.name.rpartition("/")[2] for one in found.files if one.name.endswith(".whl")]
    own = {name_of(wheel.partition("-")[0]) for wheel in wheels}
    python = pythons.latest_release(pythons.SUPPORTED[0])
    lines = [split_hashes(line)[0] for line in found.run_files.requirements.lines if applies(line, python)]
    return [re.sub(r"\[.*?\]|;.*|\s", "", line) for line in lines if name_of(line) not in own]
