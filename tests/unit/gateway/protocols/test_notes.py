"""Notes on their way from a model to the clients of each protocol."""

from __future__ import annotations

from urllib.parse import unquote

import pytest
from msgspec.structs import replace

from idunno.gateway.http.request import NOTE_BYTES_MAX
from idunno.scheduler.api.applications import Application, Stage, Variant
from tests.unit.gateway.protocols.echo_models import ECHO, TENSORS, Models

NOTE = "vad=false: 5 % of 'größe'\r\nx: y"
HEADER = "vad=false: 5 %25 of 'gr%C3%B6%C3%9Fe'%0D%0Ax: y"


class Noting(Models):
    note = NOTE

    def _answer(self, prediction):
        return replace(super()._answer(prediction), note=self.note.format(model=prediction.model))


@pytest.mark.parametrize(
    ("path", "body", "protocol"),
    [
        ("/models/echo", "hi", ""),
        ("/v2/models/echo/infer", TENSORS, ""),
        ("/models/echo/invocations", {"inputs": ["hi"]}, ""),
        ("/predictions/echo", "hi", "torchserve"),
    ],
)
async def test_each_route_has_the_notes_of_the_model_and_of_the_gateway(path, body, protocol):
    models = Noting()
    assert models.ask(path, body, protocol=protocol)[0] == 200
    assert models.headers["idunno-note"] == HEADER
    models.ask(f"{path}?z=1", body, protocol=protocol)
    assert models.headers["idunno-note"].startswith(f"{HEADER}; ignored the parameter z")
    models.note = ""
    models.ask(path, body, protocol=protocol)
    assert "idunno-note" not in models.headers


async def test_a_body_has_the_whole_note_and_a_header_is_cut_between_characters():
    models = Noting()
    models.note = "é" * 999
    assert models.ask("/v2/models/echo/infer", TENSORS)[1]["parameters"] == {"warning": models.note}
    assert models.ask("/models/echo", "hi")[1]["note"] == models.note
    assert len(models.headers["idunno-note"]) < NOTE_BYTES_MAX + 10
    assert set(unquote(models.headers["idunno-note"]).partition("%")[0].rstrip(".")) == {"é"}


async def test_an_application_has_the_note_of_each_stage():
    models = Noting(last=ECHO)
    stages = [Stage(variants=[Variant("echo")]), Stage(variants=[Variant("last")])]
    models.service.applications.change([Application(name="both", stages=stages)], [])
    models.note = "of {model}"
    assert models.ask("/models/both", "hi")[1]["note"] == "of echo; of last"


@pytest.mark.parametrize("model", [{"kind": "encoder"}, {"kind": "upstream", "task": "feature-extraction"}])
async def test_another_servers_field_beside_the_text_of_an_encoder_gets_a_note(model):
    models = Models(echo=replace(ECHO, **model))
    for body in ({"inputs": "hi", "truncate": False}, [{"text": "hi", "input_type": "query"}]):
        assert models.ask("/models/echo", body)[1]["note"].startswith("ignored the field")
    for name, value in {"output_dimension": 8, "raw_scores": True, "max_tokens_per_doc": 9, "prompt": "q: "}.items():
        assert models.ask("/models/echo", {"text": "hi", name: value})[1]["note"].startswith(
            f"ignored the field {name}"
        )
    assert "note" not in models.ask("/models/echo", {"id": 1, "prompt": "hi"})[1]
    for body in ({"inputs": "hi", "truncate": True, "task": None}, {"task": "hi"}, {"text": "hi", "id": 1}):
        assert "note" not in models.ask("/models/echo", body)[1]
