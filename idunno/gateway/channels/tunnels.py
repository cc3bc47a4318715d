"""Tunnels (ipc/tunnels.py) at the gateway of their process.

Rule 1: a process is not trusted: a tunnel ends if it exceeds its window, or invents credit.
Rule 2: a process outlives a gateway, so the next one ends the tunnels that it finds there.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from idunno.ipc.inference import TunnelFrame
from idunno.ipc.tunnels import CREDIT_MIN_BYTES, PIECE_BYTES, WINDOW_BYTES, Receiver, Tunnels, cost_of

DRAIN_S: Final = 2.0
"""How long the WebSockets of a draining process stay open. Their pages' other requests already go
to another process, which does not have their sessions."""


@dataclass(slots=True)
class _Balance:
    """The bytes of a tunnel for which no credit has been returned."""

    kind: str
    to_app: int = 0
    to_client: int = 0

    def admit(self, frame: TunnelFrame, data: bytes) -> bool:
        """Count a frame of the process. Returns whether it is allowed."""
        if frame.kind == "data":
            self.to_client += cost_of(data)
            return self.to_client <= WINDOW_BYTES[self.kind] + PIECE_BYTES
        self.to_app -= frame.credit
        is_credit = frame.kind == "credit" and frame.credit >= CREDIT_MIN_BYTES and self.to_app >= 0
        return not data and (is_credit or frame.is_last)


class ProcessTunnels(Tunnels):
    """The tunnels of a local channel, for clients of any gateway."""

    def __init__(self, write: Receiver) -> None:
        super().__init__(write)
        self._balances: dict[int, _Balance] = {}
        self._is_reset = self._is_overdue = False
        self._drain: asyncio.TimerHandle | None = None

    def on_report(self, *, has_tunnels: bool) -> None:
        """A web app's process reports while it has requests or tunnels."""
        if has_tunnels:
            self._reset_once()
        if self._is_overdue:  # again, since a handshake may have been on its way
            self._close_sockets()
            self._write(TunnelFrame(0, "drain"), b"")

    def _reset_once(self) -> None:
        if not self._is_reset:
            self._is_reset = True
            self._write(TunnelFrame(0, "reset"), b"")

    def open(self, first: TunnelFrame, receiver: Receiver) -> None:
        self._reset_once()
        self._balances[first.tunnel] = _Balance(first.kind)
        super().open(first, receiver)

    def send(self, frame: TunnelFrame, data: bytes = b"") -> None:
        if (balance := self._balances.get(frame.tunnel)) is not None:
            balance.to_app += cost_of(data) if data else 0
            balance.to_client -= frame.credit
            super().send(frame, data)

    def deliver(self, frame: TunnelFrame, data: bytes = b"") -> None:
        if (balance := self._balances.get(frame.tunnel)) is None:
            return
        if balance.admit(frame, data):
            super().deliver(frame, data)
        else:
            self._close_both_sides(TunnelFrame(frame.tunnel, "abort"))

    def forget(self, tunnel: int) -> None:
        super().forget(tunnel)
        del self._balances[tunnel]

    def on_lost(self) -> None:
        if self._drain is not None:
            self._drain.cancel()
        super().on_lost()

    def drain(self) -> None:
        """The process or its node stops. Uploads have as long as other requests."""
        self._drain = self._drain or asyncio.get_running_loop().call_later(DRAIN_S, self._close_sockets)

    def _close_sockets(self) -> None:
        for tunnel in [tunnel for tunnel, balance in self._balances.items() if balance.kind == "socket"]:
            self._close_both_sides(TunnelFrame(tunnel, "leave"))
        self._is_overdue = True

    def _close_both_sides(self, last: TunnelFrame) -> None:
        self._write(last, b"")
        super().deliver(last)
