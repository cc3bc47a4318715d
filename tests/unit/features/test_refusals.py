from __future__ import annotations

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import Unavailable
from idunno.coordinator.state_machine.schema.configs import ConfigTable
from idunno.features.refusals import client, service
from idunno.features.refusals.api import SANDBOX_REPORT, SandboxReport, VersionReport
from idunno.features.refusals.core import ENTRIES_MAX, VERSIONS_MAX, History
from idunno.ipc import refusals
from idunno.ipc.masking import Mask
from idunno.models.findings import Finding, Kind, Remedy
from idunno.models.hosted.link_advice import Advice
from idunno.scheduler.api.calls import ByModel
from idunno.worker.core.reports import reported_in
from idunno.worker.hosting.own_folder import OwnFolder


def test_the_history_keeps_the_newest_refusals_and_versions():
    history = History()
    for number in range(100):
        history.add("m", VersionReport(1, [str(number)]))
    (report,) = history.of("m")
    assert (report.refusals[0], len(report.refusals)) == ("99", ENTRIES_MAX)
    for version in range(VERSIONS_MAX):
        history.add("other", VersionReport(version, ["refused"]))
    assert not history.of("m")


@pytest.mark.real_time
async def test_a_link_in_the_place_of_the_report_is_not_followed(tmp_path):
    (tmp_path / "key").write_text("secret")
    (tmp_path / refusals.FILE).symlink_to("key")
    assert not (await OwnFolder("m", 1, str(tmp_path), Mask()).inspect()).refusals


async def test_a_missing_report_does_not_look_like_an_empty_one():
    cluster = Mock(session=Mock(call=AsyncMock(side_effect=[SandboxReport(), Unavailable("the cause")])))
    assert not await client.sandbox_warnings(cluster, "m", 1)
    assert "the cause" in str(await client.sandbox_warnings(cluster, "m", 1))


async def test_only_owners_get_the_report_of_the_kept_versions(monkeypatch):
    monkeypatch.setattr(service, "owns", lambda machine, actor, model: actor == "ana")
    monkeypatch.setattr(service, "left_s", lambda call: 1)
    former, kept = VersionReport(1, ["a"]), VersionReport(2, ["b"])
    old = SimpleNamespace(node="id", name="n2", is_alive=True)
    record = SimpleNamespace(version=2, workers=[old], runtime="python")
    node = Mock(
        members=lambda: [old], call_all=AsyncMock(return_value=({"n1": SandboxReport([former, kept])}, {"id": None}))
    )
    node.cluster.read = AsyncMock(return_value=Mock(registry=Mock(find=lambda _: record, versions=lambda _: [record])))
    node.cluster.read.return_value.configs = ConfigTable()
    service.RefusalService(node, Mock())
    gather = next(call.args[1] for call in node.server.register.call_args_list if call.args[0] is SANDBOX_REPORT)
    assert await gather(Mock(request=ByModel("m"), actor="ana")) == SandboxReport([kept], ["n2"])
    assert await gather(Mock(request=ByModel("m"), actor="eve")) == SandboxReport()


def test_a_process_can_ask_only_for_valid_options_and_shows_no_secret():
    odd = Advice("a\x1b hunter22", (0, 443, 70_000), gain="root", link="a:1 --yes", subject="a b", python="3.9 -y")
    secret = Advice(link="hunter22:80", subject="hunter22:80")
    lines = ["no JSON", "[1]", "[" * 9_999, json.dumps(odd), *[json.dumps(secret)] * 99]
    refused, causes = reported_in(lines, Mask(["hunter22"]))
    assert refused == [Finding(Kind.REFUSED_CALL, "", "a ***", Remedy(ports=(443,)))]
    assert causes == [Finding(Kind.FAILED_LOAD, "", "")] * refusals.REFUSALS_MAX


async def test_no_remedy_is_read_from_a_sentence():
    text = "to allow it, deploy with `--network 22`"
    version = VersionReport(1, [text], findings=[Finding.plain(text)])
    cluster = Mock(session=Mock(call=AsyncMock(return_value=SandboxReport([version]))))
    assert await client.failure_of(cluster, "m", 1) == ([Finding.plain(text)], [])
