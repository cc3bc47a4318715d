# The problems that only one node can see, and how the reports of all nodes become one list.
from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from idunno.base.text import sentence
from idunno.coordinator.api import Attention
from idunno.features.doctor.core.findings import RENEW_DAYS, RENEW_STEP
from idunno.models.hosted.devices import UNOPENED

REPORTED_KINDS: Final = frozenset(
    (
        "model-failing",
        "model-setup",
        "model-crashes",
        "model-settings",
        "gpu-unused",
        "state-lost",
        "unkept-data",
        "no-volume",  # from nodes of 0.8.0
        "data-lost",
        "drift",
        "certificate",
        "system-limit",
        "gateway",
        "consensus",
        "node-link",
    )
) | {"public-address", "host-name", "domain-port", "keyless-access"}
PER_KIND_MAX: Final = 100
"""The most entries of one kind that a message carries."""
ERROR_CHARACTERS_MAX: Final = 500


def failing_model(
    model: str, version: int, cause: str, node: str, route: str = "", *, is_urgent: bool = True
) -> Attention:
    target = f"{route} of version {version}" if route else f"version {version}"
    why = (
        f"Most requests to {target} fail, as {node} sees it: {cause}. "
        f"If that began with a deploy, `idunno rollback {model}` may help."
    )
    command = f"idunno logs --model {model}"
    level = "now" if is_urgent else "soon"
    return Attention(level, f"{model} fails its requests", why, command, model=model, kind="model-failing")


def failing_path(model: str, version: int, failure: str, node: str) -> Attention:
    """It has the key of `failing_model`, so that one outage is one problem."""
    why = f"Version {version} on {node}: {failure}. Its process is replaced as soon as a new one passes."
    command = f"idunno logs --model {model}"
    return Attention("now", f"{model} fails its health check", why, command, model=model, kind="model-failing")


def crashing_model(model: str, node: str) -> Attention:
    why = f"Its processes on {node} have crashed or were killed several times in the last minutes."
    command = f"idunno logs --model {model}"
    return Attention("soon", f"{model} crashes often", why, command, model=model, kind="model-crashes")


def unopened_gpus(model: str, version: int, node: str) -> Attention:
    title, why = f"{model} may compute on the CPU of {node}", sentence(f"in version {version}, {UNOPENED}")
    return Attention("soon", title, why, f"idunno logs --model {model}", node, model, kind="gpu-unused")


def lost_state(model: str, reason: str, node: str) -> Attention:
    title = f"{model} has lost its state for lack of memory"
    why = (
        f"Its only process, on {node}, was ended: {reason[:ERROR_CHARACTERS_MAX].rstrip('.')}. What it held in memory "
        "is gone. Raise model_memory in node.toml, add a worker, or let idle apps sleep with "
        "`idunno config NAME --sleep-after 15m`."
    )
    return Attention("soon", title, why, f"idunno models {model}", model=model, kind="state-lost")


def outdated_settings(model: str, version: int, error: str, node: str) -> Attention:
    title = f"{model} runs with earlier settings or secrets"
    why = sentence(f"version {version} does not load on {node} with the current ones: {error[:ERROR_CHARACTERS_MAX]}")
    return Attention("soon", title, why, f"idunno config {model}", model=model, kind="model-settings")


def failed_setup(model: str, version: int, error: str, node: str) -> Attention:
    why = sentence(f"version {version} is tried again at least every minute: {error[:ERROR_CHARACTERS_MAX]}")
    return Attention(
        "now", f"{node} cannot set up {model}", why, f"idunno restart {model}", node, model, kind="model-setup"
    )


def drifted_model(model: str) -> Attention:
    """The entry names no column, since notifications carry it out of the cluster."""
    why = "Its owner and admins can see what has changed."
    return Attention("soon", f"{model} has drifted", why, f"idunno drift {model}", model=model, kind="drift")


def certificate_problems(node: str, days: float | None, error: str = "") -> Iterator[Attention]:
    """The problem of an HTTP certificate that expires in `days`, or cannot be read."""
    if days is not None and days < RENEW_DAYS:
        level, what = ("now", "has expired") if days <= 0 else ("soon", f"expires in {days:.0f} days")
    elif error:
        level, what = "soon", "cannot be used"
    else:
        return
    title = f"The HTTP certificate of {node} {what}"
    yield Attention(level, title, sentence(error or RENEW_STEP), "idunno doctor", node, kind="certificate")


def near_limit(node: str, shortage: str) -> Attention:
    title = f"{node} is near a system limit"
    return Attention("soon", title, sentence(shortage), "idunno doctor", node, kind="system-limit")


def outside_consensus(node: str, reason: str) -> Attention:
    title = f"{node} does not take part in consensus"
    return Attention("now", title, sentence(reason), "idunno doctor", node, kind="consensus")


def silent_gateway(node: str) -> Attention:
    title, why = f"The gateway of {node} does not respond", "That node serves no requests. Its log has the cause."
    return Attention("now", title, why, "idunno grep -i gateway --since 1h", node, kind="gateway")


def merged(entries: Iterable[Attention]) -> list[Attention]:
    """The first of the most urgent entries for each problem, up to PER_KIND_MAX of a kind."""
    found, counts = dict[str, Attention](), Counter[str]()
    for entry in entries:
        if entry.key not in found and counts[entry.kind] < PER_KIND_MAX:
            found[entry.key] = entry
            counts[entry.kind] += 1
        elif entry.key in found and (found[entry.key].level, entry.level) == ("soon", "now"):
            found[entry.key] = entry
    return list(found.values())


def dated(entries: Iterable[Attention], before: Iterable[Attention], now_s: float) -> list[Attention]:
    """The entries, each with the time at which it was first listed."""
    since = {entry.key: entry.since for entry in before}
    return [replace(entry, since=since.get(entry.key) or now_s) for entry in entries]
