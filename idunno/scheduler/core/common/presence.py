# Decides which of membership's verdicts become commands, so that
# the roster shows the present nodes.
#
# Rule 1: The reply rule, the write quorum and the workers follow the presence in the roster. Only
#         the leader listens to gossip, here.
# Rule 2: A loss is written at once, a return only after STEADY_MS, so that a flapping node does not
#         fill the log.
# Rule 3: A verdict is about one process (boot). A verdict about an older process than the roster's
#         says nothing about the present one, which then counts as not seen yet. After a power loss
#         of all nodes, the detector may never hear of more than an old image of a disk.
# Rule 4: A newer process than the roster's is catching up, and makes itself present when it is done
#         (node/members/introduction.py). Nothing waits for it longer than CATCHING_UP_MS.
from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import SetPresence
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.membership.core.events import MemberView

STEADY_MS: Final = 500
"""One protocol period of the detector. A node that is back has acknowledged a ping by then."""
CATCHING_UP_MS: Final = 2_000
"""A node that was restarted before anybody missed it stays present for this long. Most are back
sooner, also when a whole cluster starts. After that it counts as stopped, not as failed, so that
its blocks are not copied again."""
UNSEEN_MS: Final = 10_000
"""If the roster calls a node present, but the detector has not seen its present boot for this long,
the node counts as failed. Gossip needs a few periods at most."""


class Presence:
    """The leader's decisions. Each term needs a new object. Times are in ms of one steady clock."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._seen_since: dict[NodeId, tuple[str, int, int]] = {}  # node -> (state, boot, since)

    def decide(self, roster: Iterable[NodeRecord], view: Sequence[MemberView], now_ms: int) -> list[SetPresence]:
        """The commands that bring the roster in line with `view`, at most one for each node. Call
        this at each change and twice a second."""
        members = {member.node: member for member in view}
        commands: list[SetPresence] = []
        seen_before, self._seen_since = self._seen_since, {}
        for record in roster:
            member = members.get(record.node)
            state, boot = (
                (member.state, member.boot) if member is not None and member.boot >= 0 else ("unseen", record.boot)
            )
            if boot < record.boot:
                state, boot = "older", record.boot
            elif boot > record.boot and state in ("active", "suspicious"):
                state, boot = "newer", record.boot
            if record.node == self._me:  # this node decides here, so it is alive
                state, boot = "active", record.boot
            before = seen_before.get(record.node)
            if before is None or before[:2] != (state, boot):
                before = (state, boot, now_ms)
            self._seen_since[record.node] = before
            command = _verdict(record, state, boot, now_ms - before[2], member.reason if member is not None else "")
            if command is not None:
                commands.append(command)
        return commands


def _verdict(record: NodeRecord, state: str, boot: int, for_ms: int, reason: str) -> SetPresence | None:
    """The command for a node that has been in `state` for `for_ms`, if there is anything to
    write."""
    wanted, needs_ms, why = {
        "active": ("present", 0 if record.presence == "present" else STEADY_MS, "responds again"),
        "failed": ("failed", 0, reason or "does not respond"),
        "deleted": ("failed", 0, reason or "does not respond"),
        "stopped": ("stopped", 0, reason or "was stopped"),
        "left": ("stopped", 0, reason or "is leaving"),
        "newer": ("stopped", CATCHING_UP_MS, "was restarted, and is catching up"),
        "unseen": ("failed", UNSEEN_MS, "has not been seen since this leader took over"),
        "older": ("failed", UNSEEN_MS, "only an older boot of it was seen: its data directory may be an old image"),
    }.get(state, (record.presence, 0, ""))  # "suspicious" is not a verdict yet
    if record.presence == wanted or for_ms < needs_ms:
        return None
    if state in ("unseen", "older", "newer") and record.presence != "present":
        return None
    return SetPresence(node=record.node, presence=wanted, boot=boot, reason=why)
