# Decides how many copies a write needs, and writes the response for
# one that has fewer than it should.
#
# Rule 1: these numbers follow the roster, never gossip, so that all nodes count alike.
from __future__ import annotations

from collections.abc import Callable, Sequence

from idunno.base.errors import WHEN_AWAY, WHEN_CUT_OFF, Exhausted, InvalidArgument, Unconfirmed
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.sdfs.core.api import PutResponse


def quorum(roster: Roster, write_quorum: int | None = None, *, full: int = 0) -> int:
    """Synced copies that a block needs before its commit: as asked for, or min(4, present nodes).

    `full`: how many of these nodes can take no blocks. One full disk must not stop a cluster that
    could go on without that node. More full disks do not lower the number any further.

    Unless asked for, never below 2 where there are two nodes or more: one copy alone is not
    "stored". Raises InvalidArgument.
    """
    if write_quorum is None:
        copies = roster.acknowledge_copies()
        return max(min(copies, max(copies - 1, roster.present - full)), min(2, roster.size))
    if not 1 <= write_quorum <= COPIES_WANTED:
        raise InvalidArgument(f"a write quorum has 1 to {COPIES_WANTED} copies, not {write_quorum}")
    return write_quorum


def check_reachable(roster: Roster, needed: int) -> None:
    """Raises Exhausted when fewer nodes are present than copies are needed."""
    if needed > roster.present:
        raise Exhausted(
            f"{needed} copies are needed, but only {roster.present} of {len(roster.nodes())} "
            f"nodes are present; away: {_away(roster)}; {WHEN_AWAY}; wait for them, add nodes, "
            "or give a lower write quorum"
        )


def check_links(roster: Roster, link_problem: Callable[[NodeId], str], write_quorum: int | None) -> None:
    """Raises Exhausted if broken links leave too few nodes for a small file. Once it is in the log,
    it cannot be taken back."""
    cut_off = [f"{n.name}: {why}" for n in roster.nodes() if (why := link_problem(n.node))]
    if cut_off and roster.size - len(cut_off) < (least := _least(roster, write_quorum)):
        raise Exhausted(
            f"{least} copies are needed, but too few nodes take data ({'; '.join(cut_off)}); {WHEN_CUT_OFF}"
        )


def check_acknowledged(roster: Roster, name: str, copies: int, write_quorum: int | None) -> None:
    """Raises Unconfirmed if nodes failed while a small file was in the log, and left too few."""
    if copies < (least := _least(roster, write_quorum)):
        raise Unconfirmed(f"{name} has only {copies} of {least} copies; away: {_away(roster)}; {WHEN_AWAY}")


def _least(roster: Roster, write_quorum: int | None) -> int:
    return write_quorum or min(2, roster.size)


def _away(roster: Roster) -> str:
    return ", ".join(f"{n.name} ({n.presence})" for n in roster.nodes() if n.presence != "present") or "none"


def put_response(
    roster: Roster,
    name: str,
    version: int,
    size: int,
    blocks: int,
    holders: list[str],
    copies: int,
    left_out: Sequence[str] = (),
) -> PutResponse:
    """The acknowledgement of a put, with a warning when there are fewer copies than there should
    be.

    `holders`: the names of nodes. `left_out`: nodes that take no blocks, with the reason.
    """
    wanted = roster.copies_wanted()
    degraded = copies < wanted
    why = ""
    if degraded:
        away = [f"{n.name} {n.presence}" for n in roster.nodes() if n.presence != "present"]
        why = "; ".join([f"{copies} of {wanted} copies", *([", ".join(away)] if away else []), *left_out])
    return PutResponse(name, version, size, blocks, holders, degraded, copies, why)
