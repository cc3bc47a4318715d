# `idunno models NAME`: what a model takes and gives, for users, programs, and as a model.toml.
from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from idunno.cli.commands.signatures import _batching
from idunno.features.execution.api import ModelParts
from idunno.models import model_toml
from idunno.models.hosted.execution import BLOCKED_LOOP, REPEATED_LOAD, Hint, ModelPart
from idunno.models.signature import ImagePreprocessing, Signature, TensorSpec, encode, signature_name
from idunno.runner.interface.model import BatchRejected
from idunno.scheduler.api.processes import EndedProcess, ProcessEnds
from tests.support.fake_cluster import model
from tests.unit.cli.support import Terminal

SIGNATURE = Signature(
    kind="onnx",
    inputs=(TensorSpec("x", "float32", (None, 3, 224, 224), 0, "picture"),),
    outputs=(TensorSpec("y", "float32", (None, 12), 0),),
    batched=False,
    why="answers differ when queries run together",
    picture=ImagePreprocessing(
        "RGB", shortest_edge=256, crop=(224, 224), scale=1 / 255, mean=(0.5,) * 3, deviation=(0.25,) * 3
    ),
    labels=tuple(f"dog {number}" for number in range(12)),
    sources={"inputs": "the model", "picture": "preprocessor_config.json"},
)


def with_signature(idunno: Terminal, signature: Signature) -> None:
    idunno.fake.world.models["dog"] = model("dog")
    idunno.fake.world.put(signature_name("dog", 1), encode(signature))


def test_the_page_says_what_is_done_to_inputs_and_who_says_so(idunno: Terminal) -> None:
    with_signature(idunno, SIGNATURE)
    assert idunno.ok("models", "dog").out.splitlines() == [
        "dog version 1 (onnx) is deployed",
        "inputs (from the model)",
        "  x float32[N, 3, 224, 224]: image",
        "outputs",
        "  y float32[N, 12]",
        "image preprocessing (from preprocessor_config.json)",
        "  as RGB",
        "  resized so that the shorter edge has 256 pixels (bilinear)",
        "  centre-cropped to height 224, width 224",
        "  values 0 to 255 divided by 255",
        "  minus the mean 0.5, 0.5, 0.5",
        "  divided by the std 0.25, 0.25, 0.25",
        "labels",
        "  12: dog 0, dog 1, dog 2, dog 3, dog 4, dog 5, dog 6, dog 7 and 4 more",
        "batching",
        "  rows run one at a time: answers differ when queries run together",
        "  a call may take 60 s",
        "`idunno models dog --toml` prints this as a model.toml, which you can edit",
    ]


@pytest.mark.parametrize(("endpoints", "is_batched"), [((), False), (("embeddings",), True)])
def test_an_engine_in_a_container_gets_batches_unlike_an_app(endpoints, is_batched) -> None:
    found = Signature(kind="web", inputs=SIGNATURE.inputs, outputs=(), batched=True, port=8000, endpoints=endpoints)
    assert ("rows are batched" in "".join(_batching(found))) == is_batched


def test_each_part_has_its_share_of_the_time_and_how_it_ran(idunno: Terminal, monkeypatch) -> None:
    with_signature(idunno, msgspec.structs.replace(SIGNATURE, in_place=True))
    parts = [ModelPart("other code", cpu_s=4.0)]
    monkeypatch.setattr("idunno.cli.commands.signatures.parts_of", AsyncMock(return_value=ModelParts(parts)))
    assert "execution" not in idunno.ok("models", "dog").out
    parts += [
        ModelPart("A.predict", 100, 99, 3.0, "compiled", "it is new"),
        ModelPart("B.predict", 100, 25, 2.0, "compiled", "it got NaN"),
        ModelPart("C.predict", 100, 0, 1.0, "", "it is odd"),
    ]
    assert idunno.ok("models", "dog").out.splitlines()[-6:-1] == [
        "execution",
        "   40% of CPU time  other code",
        "   30% of CPU time  A.predict: compiled",
        "   20% of CPU time  B.predict: compiled in 25% of calls; others: it got NaN",
        "   10% of CPU time  C.predict: by its library: it is odd",
    ]
    parts[0].name = "\x1b]0;title\x07"
    assert "\x1b" not in idunno.ok("models", "dog").out


def test_hints_name_the_line_and_the_fix(idunno: Terminal, monkeypatch) -> None:
    with_signature(idunno, msgspec.structs.replace(SIGNATURE, in_place=True))
    hints = [
        Hint(REPEATED_LOAD, "joblib.load", "app.py", 7, 10, 3.0, 4.0),
        Hint(BLOCKED_LOOP, "predict", "app.py", 9, 10, 2.0, 4.0),
        Hint("of a later release", "", "later.py", 1),
    ]
    monkeypatch.setattr("idunno.cli.commands.signatures.parts_of", AsyncMock(return_value=ModelParts(hints=hints)))
    page = idunno.ok("models", "dog").out
    assert "app.py line 7: joblib.load loads a model again for each request, in 75% of CPU time\n    load it" in page
    assert "app.py line 9: `async def predict` blocks the event loop for over 200 ms" in page
    assert "later.py" not in page


def test_a_part_that_differed_from_its_library_is_shown(idunno: Terminal, monkeypatch) -> None:
    with_signature(idunno, msgspec.structs.replace(SIGNATURE, in_place=True))
    monkeypatch.setattr("idunno.client.api.Cluster.status", AsyncMock(return_value=Mock(mismatched={"n2": ["dog"]})))
    assert "execution\n  turned off on n2" in idunno.ok("models", "dog").out


def test_the_page_and_its_json_say_why_the_last_processes_ended(idunno: Terminal, monkeypatch) -> None:
    with_signature(idunno, SIGNATURE)
    ended = ProcessEnds([EndedProcess(1, 71, "sleep", "it was idle", 600.0, node="n2")], ["n3"])
    monkeypatch.setattr("idunno.client.api.Cluster.process_ends", AsyncMock(return_value=ended))
    page = idunno.ok("models", "dog").out
    assert all(fact in page for fact in ("10 min", "n2", "it was idle", "n3"))
    document = msgspec.json.decode(idunno.ok("models", "dog", "--json").out)
    assert (document["process_ends"]["ends"][0]["cause"], document["asleep"]) == ("sleep", False)


def test_an_incomplete_report_of_parts_still_shows_the_page(idunno: Terminal, monkeypatch) -> None:
    monkeypatch.setattr(
        "idunno.cli.commands.signatures.parts_of", AsyncMock(return_value=ModelParts(is_complete=False))
    )
    with_signature(idunno, msgspec.structs.replace(SIGNATURE, in_place=True, execution="by its library: X is odd"))
    page = idunno.ok("models", "dog").out
    assert "X is odd" in page
    assert "statistics are missing" in page
    assert "by its library" not in page


def test_deploy_says_if_the_model_failed_on_all_synthetic_inputs(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "dog.onnx").write_bytes(b"model")
    rejected = f"made-up queries cannot be run: {BatchRejected(1, 'KeyError: w8')}"
    for why, samples, told in (
        (rejected, {"city": "Oslo"}, "usual for a model of categories or ids (KeyError: w8)"),
        (rejected.replace("KeyError", "NotFittedError"), {"city": "Oslo"}, "may fail on every row (NotFittedError"),
        (rejected, {}, "may fail on every row (KeyError: w8)"),
        (
            "made-up queries cannot be run: its process died",
            {},
            "(its process died). Test it with `idunno predict dog`",
        ),
        (SIGNATURE.why, {}, ""),
    ):
        with_signature(idunno, msgspec.structs.replace(SIGNATURE, why=why, samples=samples))
        idunno.fake.world.model_story = [model("dog")]
        said = idunno.ok("deploy", "dog", str(tmp_path / "dog.onnx")).err
        assert (told in said, "is untested" in said) == (True, bool(told))
        assert ("warning: version" in said) == ("NotFittedError" in why)


def test_json_has_every_field_also_those_with_usual_values(idunno: Terminal) -> None:
    with_signature(idunno, msgspec.structs.replace(SIGNATURE, batched=None, why="", picture=None))
    document = idunno.ok("models", "dog", "--json").json
    assert list(document)[:9] == [
        "model",
        "version",
        "state",
        "kind",
        "inputs",
        "outputs",
        "batched",
        "why",
        "versions",
    ]
    assert (document["batched"], document["picture"], document["versions"]) == (None, None, [1])
    (port,) = document["outputs"]
    assert port == {
        "name": "y",
        "type": "float32",
        "shape": [None, 12],
        "batch_axis": 0,
        "meaning": "numbers",
        "columns": [],
        "missing": None,
        "numbers": "",
        "truths": [],
        "bare": False,
        "loose": False,
    }


def test_the_toml_can_be_read_back(idunno: Terminal) -> None:
    with_signature(idunno, SIGNATURE)
    parts = model_toml.read(idunno.ok("models", "dog", "--toml").out.encode())
    assert (parts.labels, parts.batch) == (SIGNATURE.labels, False)


@pytest.mark.parametrize(("arguments", "status"), [(["--toml"], 2), (["cat"], 1), (["dog"], 1)])
def test_what_is_not_there_is_said(idunno: Terminal, arguments: list[str], status: int) -> None:
    idunno.fake.world.models["dog"] = model("dog")
    outcome = idunno("models", *arguments)
    assert (outcome.status, bool(outcome.error)) == (status, True)
