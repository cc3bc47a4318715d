# How the state machine's records look to users.
from __future__ import annotations

from idunno.base.times import iso_time
from idunno.coordinator.api import MemberAddress, NodePause, TokenRow, UserRow
from idunno.coordinator.state_machine.schema.records import (
    CI_ROLE,
    NodeRecord,
    TokenRecord,
    UserRecord,
    is_reserved,
    may_work,
)


def token_row(token: TokenRecord, now_ms: int, user: UserRecord | None = None) -> TokenRow:
    """`user`: for whom it acts, if it is a key for HTTP."""
    if token.user:
        return TokenRow(
            token.token,
            user.role if user is not None else "",
            iso_time(token.expires_ms) if token.expires_ms and not token.revoked else "",
            token.created_by,
            "revoked" if token.revoked else "expired" if token.has_ended(now_ms) else "valid",
            token.user,
            allow=list(token.allow),
            models=list(token.named),
            last_used=iso_time(token.used_ms) if token.used_ms else "",
            ci=token.role == CI_ROLE,
        )
    ended = "revoked" if token.revoked else "used" if token.used_ms else ""
    state = ended or ("expired" if token.expires_ms <= now_ms else "valid")
    return TokenRow(token.token, token.role, iso_time(token.expires_ms), token.created_by, state, name=token.name)


def user_row(user: UserRecord) -> UserRow:
    state = "reserved" if is_reserved(user) else "valid" if user.fingerprint else "revoked"
    return UserRow(user.name, user.role, iso_time(user.since_ms), state)


def paused(node: NodeRecord, now_ms: int) -> str:
    """By whom the node is paused, since when and until when; "" when it gets work. `now_ms`: state
    machine time."""
    if node.pause is None or may_work(node, now_ms):
        return ""
    until = iso_time(node.pause.until_ms) if node.pause.until_ms else "it is resumed"
    return f"by {node.pause.by} since {iso_time(node.pause.since_ms)}, until {until}"


def node_pause(node: NodeRecord, now_ms: int) -> NodePause:
    says = paused(node, now_ms)
    until_ms = node.pause.until_ms if says and node.pause is not None else 0
    return NodePause(node.node, node.name, says, iso_time(until_ms) if until_ms else "")


def member_address(node: NodeRecord) -> MemberAddress:
    return MemberAddress(node.node, node.name, node.address, node.fingerprint, node.voter)
