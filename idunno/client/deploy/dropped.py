"""The flags of the serving version that a new one lacks. Its code would use defaults."""

from __future__ import annotations

from idunno.models.runs.spec import RunSpec


def dropped_flags(old: RunSpec, new: RunSpec) -> list[str]:
    variables = {*old.launch.env, *old.secrets} - {*new.launch.env, *new.secrets}
    dropped = [f"the route {old.launch.route}"] if old.launch.route and not new.launch.route else []
    dropped += [f"the variable {name}" for name in sorted(variables)]
    dropped += [f"port {port}" for port in old.ports if port not in new.ports]
    return dropped
