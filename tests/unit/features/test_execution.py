"""The way of a model's parts from its processes to the node that is asked."""

import random
import zlib
from types import SimpleNamespace

import pytest

from idunno.base.errors import Incompatible
from idunno.features.execution.api import MODEL_PARTS, ModelParts
from idunno.features.execution.service import serve_parts
from idunno.models.hosted.execution import REPEATED_LOAD, Hint, ModelPart, ThreadChoice
from idunno.scheduler.api.applications import ByVersion
from idunno.worker.hosting.channels import ProcessChannel
from tests.support.fake_cluster import node_context


@pytest.fixture
def channels():
    yield (made := [ProcessChannel() for _ in range(3)])
    for channel in made:
        channel.inherited()
        channel.close()


def test_a_page_holds_a_full_report_and_the_costliest_parts_of_a_larger_one(channels):
    activity, draw = channels[0].activity, random.Random(0)
    assert activity.parts() == []
    parts = [ModelPart(f"C{n}.predict", 10**6 + n, n, n + draw.random(), "compiled", "why " * 30) for n in range(65)]
    activity.report_parts(parts)
    assert activity.parts() == parts
    for part in parts:
        part.why_not = draw.randbytes(100).hex()
    activity.report_parts(parts)
    assert activity.parts()[-10:] == parts[-10:]
    assert (activity.last_begun, activity.has_mismatch) == (0, False)


@pytest.mark.parametrize(
    "text", [b"{}", b'[{"name":"\xff"}]', b'[{"name":"a","cpu_s":-1}]', b'[{"name":"a","calls":%d}]' % 10**30]
)
def test_a_malformed_report_is_empty(channels, text):
    content = zlib.compress(text)
    channels[0].activity._page[64 : 64 + len(content)] = content
    assert channels[0].activity.parts() == []


def test_a_half_written_report_has_no_wrong_figures(channels):
    old, new, torn = (channel.activity for channel in channels)
    old.report_parts([ModelPart("a", 11, 11)])
    new.report_parts([ModelPart("a", 22, 22)])
    for at in range(64, 200):
        torn._page[:] = new._page[:at] + old._page[at:]
        assert torn.parts() in ([], old.parts(), new.parts())


async def test_the_processes_of_a_version_are_summed_over_the_workers_that_respond(channels):
    for channel, version in zip(channels, (1, 2, 2), strict=True):
        channel.model, channel.version = "m", version
        channel.activity.report_parts([ModelPart("a", 3, 2, 1.0, "compiled"), ModelPart("b", 1, 0, 2.0, "", "odd")])
        channel.activity.report_hints([Hint(REPEATED_LOAD, "pickle.load", "app.py", 7, 3, 1.0, 2.0)])
    handlers = {}

    def to(node):
        async def call(method, request, timeout_s):
            if node == "old":
                raise Incompatible("no such method")
            return await handlers[method.name](SimpleNamespace(request=request))

        return SimpleNamespace(call=call)

    record = SimpleNamespace(workers=[SimpleNamespace(node=node) for node in ("n1", "n2", "old")])
    machine = SimpleNamespace(
        registry=SimpleNamespace(version=lambda *_: record), roster=SimpleNamespace(name=lambda _: "n1")
    )
    server = SimpleNamespace(register=lambda method, handler: handlers.update({method.name: handler}))
    serve_parts(
        node_context(
            cluster=SimpleNamespace(machine=machine), channels=channels, peers=SimpleNamespace(to=to), server=server
        ),
        lambda model, version: ThreadChoice([version], model),
    )
    assert await to("n1").call(MODEL_PARTS, ByVersion("m", 2), 1) == ModelParts(
        [ModelPart("b", 4, 0, 8.0, "", "odd"), ModelPart("a", 12, 8, 4.0, "compiled")],
        is_complete=False,
        hints=[Hint(REPEATED_LOAD, "pickle.load", "app.py", 7, 12, 4.0, 8.0)],
        threads={"n1": ThreadChoice([2], "m")},
    )
