# /metrics, as the parser of Prometheus' own client reads it.
from __future__ import annotations

import subprocess

import pytest

from idunno.base.errors import NotReady
from tests.connectors.servers import program
from tests.support.fake_gateway import World

parser = pytest.importorskip("prometheus_client.parser", reason="the extra `test` has it")


def test_metrics_are_what_prometheus_reads() -> None:
    world = World()
    world.ask("POST", "/models/digits", b"[[1, 2, 3, 4], [5, 6, 7, 8]]")
    world.predictions.error = NotReady("no")
    world.ask("POST", "/models/digits", b"[1, 2, 3, 4]")
    world.ask("POST", "/models/none", b"[1]")
    world.client.transport.written.clear()
    world.send("GET", "/metrics")
    ((status, said, text),) = world.client.answers()
    assert (status, said["content-type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    # The parser calls every counter _total.
    families = {family.name: family for family in parser.text_string_to_metric_families(text.decode())}
    found = {
        (sample.name, *sorted(sample.labels.values())): sample.value
        for family in families.values()
        for sample in family.samples
        if sample.labels.get("model") == "digits"
    }
    assert found["idunno_requests_total", "digits", "ok"] == 1
    assert found["idunno_requests_total", "digits", "not-ready"] == 1
    assert found["idunno_rows_total", "digits"] == found["nv_inference_count_total", "3", "digits"] == 2
    assert found["idunno_request_seconds_bucket", "+Inf", "digits"] == 1
    assert families["idunno_request_seconds"].type == "histogram"
    models = {sample.labels.get("model") for family in families.values() for sample in family.samples}
    assert models == {None, *world.predictions.routes}


@pytest.mark.slow
def test_without_the_names_of_triton_promtool_finds_nothing() -> None:
    world = World()
    world.ask("POST", "/models/digits", b"[1, 2, 3, 4]")
    assert world.ask("GET", "/metrics?triton=no")[0] == 400
    world.send("GET", "/metrics?triton=false")
    text = world.client.answers()[-1][2]
    done = subprocess.run([program("promtool"), "check", "metrics"], input=text, capture_output=True, check=False)
    assert (done.returncode, done.stderr, b"idunno_rows_total{" in text) == (0, b"", True)
