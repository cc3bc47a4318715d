"""Turns the trials of links into findings about lost packets and long round trips."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from idunno.base.text import some_of
from idunno.features.doctor.api import Finding
from idunno.network.trials import PROBING_IS_SLOW, WHEN_FAR, Trial, remedies, too_far

PACKETS: Final = "packets"

Way = tuple[str, str]
"""The names of the source and the target."""


def blame(ways: Collection[Way]) -> Iterator[tuple[str, list[Way]]]:
    """A few nodes that explain all faulty ways, each with its share of them."""
    left = sorted(ways)
    while left:
        peers = defaultdict[str, set[str]](set)
        for source, target in left:
            peers[source].add(target)
            peers[target].add(source)
        node = max(peers, key=lambda name: len(peers[name]))
        yield node, [way for way in left if node in way]
        left = [way for way in left if node not in way]


def to_measure(trials: Mapping[Way, Trial]) -> list[Way]:
    """For each node that is blamed, one way in and one way out. The search for the MTU opens many
    connections, so not all of its peers may do it."""
    lossy = [way for way, trial in trials.items() if trial.loses_large]
    return [way for node, ways in blame(lossy) for way in {way[0] == node: way for way in ways}.values()]


def of_packets(trials: Mapping[Way, Trial], mtus: Mapping[Way, int]) -> list[Finding]:
    """`mtus` has the results for `to_measure`. A loss that they do not confirm was chance."""
    found = []
    for node, ways in blame([way for way, trial in trials.items() if trial.loses_large]):
        if measured := [mtus[way] for way in ways if mtus.get(way)]:
            found.append(_lost(node, ways, min(measured), trials))
    if found or not trials:
        return found
    return [Finding(PACKETS, "ok", f"full-size packets pass on every tested link ({len(trials):,})")]


def _lost(node: str, ways: list[Way], mtu: int, trials: Mapping[Way, Trial]) -> Finding:
    peers = _peers(node, ways)
    # With a single peer, the fault may be at either end.
    about, name = (node, "it") if len(peers) > 1 else ("", node)
    senders = [source for source, target in ways if target == node]
    receivers = [target for source, target in ways if source == node]
    directions = [f"from {some_of(senders)} to {name}"] if senders else []
    directions += [f"from {name} to {some_of(receivers)}"] if receivers else []
    where = f"between {name} and {some_of(peers)}" if senders == receivers else " and ".join(directions)
    text = f"the MTU is {mtu}: larger packets are lost {where}"
    interface = next((trials[node, peer].interface for peer in peers if (node, peer) in trials), "")
    hangs = any(trials[way].hangs_at(mtu) for way in ways)
    return _finding(text, remedies(mtu, interface, node, has_probing=not hangs), about, hangs=hangs)


def _finding(text: str, step: str, node: str, *, hangs: bool) -> Finding:
    if hangs:
        return Finding(PACKETS, "problem", f"{text}, so transfers hang", step, node)
    return Finding(PACKETS, "warning", f"{text}; {PROBING_IS_SLOW}", step, node)


def transfers_hang(findings: Iterable[Finding]) -> bool:
    return any(one.check == PACKETS and one.level == "problem" for one in findings)


def of_own_link(node: str, trial: Trial) -> list[Finding]:
    """`trial`: the measured way from a user's machine to `node`."""
    if not trial.loses_large:
        return []
    text = f"the MTU is {trial.mtu}: larger packets are lost from this machine to {node}"
    hangs = trial.hangs_at(trial.mtu)
    return [_finding(text, remedies(trial.mtu, trial.interface, has_probing=not hangs), "", hangs=hangs)]


def of_round_trips(trials: Mapping[Way, Trial]) -> list[Finding]:
    found = []
    for node, ways in blame([way for way, trial in trials.items() if trial.is_far]):
        peers, longest_ms = _peers(node, ways), max(trials[way].round_trip_ms for way in ways)
        about, name = (node, "it") if len(peers) > 1 else ("", node)
        text = f"between {name} and {some_of(peers)}, a round trip {too_far(longest_ms)}"
        found.append(Finding("round trips", "warning", text, WHEN_FAR, about))
    if found or not trials:
        return found
    return [
        Finding("round trips", "ok", f"the longest takes {max(one.round_trip_ms for one in trials.values()):.1f} ms")
    ]


def _peers(node: str, ways: list[Way]) -> list[str]:
    return sorted({name for way in ways for name in way} - {node})
