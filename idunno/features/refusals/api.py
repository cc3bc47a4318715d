"""The RPC for refusals. Its messages must stay readable for the last release."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.models.findings import Finding
from idunno.wire.calls import Method, Role


class VersionReport(msgspec.Struct, frozen=True):
    """What the processes of one version have run into. Each list has only its first entries."""

    version: int
    refusals: list[str] = []  # as sentences
    findings: list[Finding] = []  # the refusals as data
    causes: list[Finding] = []  # of its exceptions and failed installs; they count only if its deploy fails


class AskReport(msgspec.Struct, frozen=True):
    model: str


class SandboxReport(msgspec.Struct, frozen=True):
    versions: list[VersionReport] = []  # empty unless the caller owns the model, or is an admin
    silent: list[str] = []  # the model's workers that are slow or down
    closed_links: list[str] = []  # why its links, or those to it, lead nowhere
    has_unused_links: bool = False  # its serving version has no container
    has_causes: bool = False  # without it, a client of 0.8.0 looks for causes in the error's text


SANDBOX_REPORT: Final = Method("model.sandbox-report", AskReport, SandboxReport, Role.READER)
