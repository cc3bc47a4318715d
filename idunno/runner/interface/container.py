"""A model's container, as the runner sees it. The runner is in the container's network."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from idunno.models.hosted.containers import Container


class AppContainer(Protocol):
    """A container that ends with this process. Its output goes to this process's stderr. The
    methods block, and any thread may call them."""

    linked_ports: Sequence[int]
    """The ports at which its localhost leads to a link, unless the app takes them."""
    has_gpus: bool
    keeps_files: bool
    """Whether it has a cache directory or a volume, with what earlier versions have written."""
    threads_variable: str
    """After its start: the variable of the image or the owner that sets its threads, if any."""
    failure: str
    """Why its start has failed, whether or not it still runs; "" if no reason is known."""

    def start(
        self,
        variables: Mapping[str, str],
        settings: Container,
        own_ports: Sequence[int] = (),
        threads: int = 0,
        *,
        migrates: bool = True,
    ) -> None:
        """Start it, once. `variables` override the image's. The app may listen at `own_ports`. At
        other granted ports, its localhost leads to the machine's. `threads`: the default of its
        libraries; 0: their own. `migrates`: as in Setup. Raises ModelFailed."""

    def listening(self) -> list[tuple[str, int]]:
        """The addresses at which its TCP servers can be reached now."""

    def cpu_s(self) -> float:
        """The CPU time of all its processes. It is cheap to read, and up to 0.2 s old."""

    def ignores_its_gpus(self) -> bool | None:
        """Whether it has GPUs, and none of its processes has one open now; None if its supervisor
        is silent. Ask before `stop`."""

    def wait(self, timeout_s: float | None = None) -> int | None:
        """Its exit status, which is 128 + N after signal N; None if it runs at the timeout."""

    def stop(self, timeout_s: float) -> None:
        """Send it its stop signal, and wait for its end for at most this long."""
