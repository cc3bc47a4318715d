"""The interface of a GPU back end. A module of this folder implements it for each."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Protocol, cast

from idunno.models.hosted.devices import Device, Gpu


class Backend(Protocol):
    """Its functions raise ModelFailed, and whatever their libraries raise."""

    PROVIDER: str
    """onnxruntime's name for it."""
    FALLBACK_ADVICE: str

    def discover(self) -> list[Gpu]:
        """The machine's GPUs. Only this runs outside the sandbox."""

    def start_driver(self) -> list[Device]:
        """The devices on which this process could compute."""

    def load_provider(self) -> None: ...

    def open_session(self, model: str | bytes, options: Any, cpu_nodes: list[str]) -> Any:
        """`cpu_nodes`: the names of those to leave on the CPU, if the provider can."""

    def used_bytes(self, device: Device) -> int | None:
        """What all processes use of the device's memory; None: unknown."""


def backend_named(name: str) -> Backend:
    return cast(Backend, import_module(f"{__package__}.{name}"))
