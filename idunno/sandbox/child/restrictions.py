"""What this process is restricted to, for code that explains the sandbox's refusals."""

from __future__ import annotations

from typing import NamedTuple


class Restrictions(NamedTuple):
    own: str
    """The folder in which it may write."""
    network: bool
    ports: tuple[int, ...]
    """Both as in `confine`."""

    @property
    def has_whole_network(self) -> bool:
        return self.network and not self.ports


applied: Restrictions | None = None
"""Set by the launcher. None: the process has no sandbox."""
last_host = ""
"""That of its latest connection from Python, which an exception does not always show."""
own_folder = ""
"""Where it reports to its node, also on a machine without a sandbox; "": it has no node."""
