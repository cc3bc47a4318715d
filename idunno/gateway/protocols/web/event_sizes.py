"""How much of an app's response the gateway takes from its process at once (decision 112).

Rule 1: room for an event is reserved before it is asked for. The opening needs none, but gets less
        the more calls are open. Most responses fit, and so take one step.
Rule 2: only a GET is refused after it has run, since its client can repeat it.
"""

from __future__ import annotations

from typing import Final

from idunno.base.errors import Exhausted
from idunno.gateway.http.memory import Account
from idunno.gateway.http.output import CROWDED, TRANSPORT_BYTES
from idunno.gateway.http.request import Request
from idunno.gateway.inference.core.web_calls import WebCall
from idunno.models.hosted.web import EVENT_BYTES, ROW_BYTES_MAX, WHOLE_BYTES_MAX

SMALL_EVENT_BYTES: Final = 64 * 1024


def event_bytes(request: Request, call: WebCall) -> int:
    """The limit on the data of the call's next event. Raises Exhausted."""
    account = request.account.share.responses
    if call.pin is None:
        if account.used > account.memory.half // 2:
            return _opening_bytes_under_pressure(account)
        size = WHOLE_BYTES_MAX // len(call.calls.open)  # they may all respond at the same moment
        return size if size > SMALL_EVENT_BYTES else SMALL_EVENT_BYTES
    output = request.connection.output
    if output.is_full:
        return 1  # only so that the process keeps the call
    output.reserve(0)
    if not call.waiting:
        return SMALL_EVENT_BYTES
    size = _largest_event(request, 0 if call.events else call.waiting)
    may_refuse = request.method == b"GET" and not call.events
    if may_refuse and not account.make_room(size + TRANSPORT_BYTES):
        raise Exhausted(CROWDED)
    request.connection.charge_output(request)
    output.reserve(size + TRANSPORT_BYTES)
    return size


def _opening_bytes_under_pressure(account: Account) -> int:
    """Raises Exhausted once the responses that rule 2 lets pass have overdrawn the account."""
    if account.used > account.memory.bytes_max * 3 // 4 and not account.make_room(0):
        raise Exhausted(CROWDED)
    return SMALL_EVENT_BYTES


def _largest_event(request: Request, whole: int) -> int:
    """`whole`: the size of a response that has not begun, or 0. The first readers leave most of the
    account to later ones."""
    account = request.account.share.responses
    half = account.memory.half

    def fits(size: int, limit: int) -> bool:
        return account.used + size <= limit and account.has_room(size + TRANSPORT_BYTES)

    may_be_row = whole <= ROW_BYTES_MAX  # it counts as one only if it is whole
    if EVENT_BYTES < whole <= WHOLE_BYTES_MAX and fits(whole, half if may_be_row else half // 2):
        return whole
    return EVENT_BYTES if fits(EVENT_BYTES, half) else SMALL_EVENT_BYTES
