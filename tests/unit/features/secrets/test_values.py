"""How variables are read, encrypted and masked."""

import asyncio
import io
import json
import os
import threading
from urllib.parse import quote

import dotenv
import pydantic
import pytest

import idunno
from idunno.base.errors import Corrupt, InvalidArgument
from idunno.features.secrets.client.deploying import check_variables
from idunno.features.secrets.core.sealing import seal, unseal
from idunno.ipc.last_lines import MaskedOutput
from idunno.ipc.masking import Mask
from idunno.local.in_child import InChild
from idunno.models import model_toml
from idunno.models.examples import example_or_path
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import ENTRY, made_file
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.spec import RecordedFlags, run_spec

ENV = "# notes\nexport A=één # more\nB='x y'\nC=\"two\nlines\\t${A}\"\nEMPTY=\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_an_env_file_is_read_as_by_python_dotenv(tmp_path, encoding, newline):
    (tmp_path / ".env").write_text(ENV, encoding, newline=newline)
    assert read_env_file(tmp_path / ".env") == dotenv.dotenv_values(stream=io.StringIO(ENV))


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (b"B: hunter2", "line 3"),
        (b"hunter2", "line 3"),
        (b"B='hunter2", "line 3"),
        (b"+hunter2/==", "name"),
        (b"B=hunter2\0", "not text"),
        (b"B=hunter2\xe9", "UTF-8"),
        (b"HOME=hunter2", "reserved"),
        pytest.param(b"B=" + b"hunter2" * 5_000, "at most", id="long"),
    ],
)
def test_a_bad_line_is_refused_and_not_quoted(tmp_path, line, cause):
    (tmp_path / ".env").write_bytes(b"A=1\n\n" + line)
    with pytest.raises(InvalidArgument, match=cause) as raised:
        read_env_file(tmp_path / ".env")
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("text", ["env = 1", "[env]\nA = 0.2", '[env]\nexample = "rows.csv"', '[env]\n"A=B" = ""'])
def test_bad_variables_in_model_toml_are_refused(text):
    with pytest.raises(InvalidArgument, match="env"):
        model_toml.read(text.encode())


def test_variables_in_model_toml_need_code():
    found = FoundModel("onnx", [made_file("model.toml", b'env.A = "1"')])
    spec = run_spec(found.runtime, found.run_files, RecordedFlags())
    with pytest.raises(InvalidArgument):
        check_variables(found, spec)


@pytest.mark.slow
def test_a_local_model_has_its_variables_and_its_caller_does_not(tmp_path):
    (tmp_path / "model.toml").write_text('env.ONLY_THERE = "1"')
    (tmp_path / "model.py").write_text(
        "import os\nV = os.environ['ONLY_THERE']\ndef predict(batch: list[dict]): return [V] * len(batch)"
    )
    assert idunno.load(tmp_path).predict({"a": 1}) == ["1"]
    assert "ONLY_THERE" not in os.environ


@pytest.mark.slow
def test_a_local_model_that_needs_no_trust_gets_no_variables(tmp_path):
    (tmp_path / "model.onnx").write_bytes(example_or_path("example:iris").read_bytes())
    (tmp_path / ENTRY).write_text('{"entry": "model.onnx", "api": "", "launch": {"env": {"HOME": "refused if read"}}}')
    assert InChild("onnx", tmp_path, 1, None).signature.inputs


def test_sealed_values_open_only_for_their_user_and_model():
    key = bytes(range(64))
    sealed = seal(key, "ana", "m@0", {"A": "1", "B": ""})
    assert sealed == seal(key, "ana", "m@3", {"B": "", "A": "1"}) != seal(key, "ben", "m@0", {"A": "1", "B": ""})
    assert unseal(key, "ana", "m@1", sealed) == {"A": "1", "B": ""}
    for owner, name in (("ben", "m@1"), ("ana", "other@1"), ("ana", "m")):
        with pytest.raises(Corrupt):
            unseal(key, owner, name, sealed)


@pytest.mark.parametrize("form", [str, repr, json.dumps, quote, lambda value: repr(value.encode())])
@pytest.mark.parametrize("value", ['hunter2 "é"\\/', "-----BEGIN\nhunter2\n-----END"])
def test_the_usual_forms_of_a_secret_are_masked(value, form):
    assert "hunter2" not in Mask([value]).text(f"got {form(value)}.")


@pytest.mark.parametrize("value", ["postgresql://ana:hunter%402@db/x", "host=db password=hunter@2 user=ana"])
def test_a_password_within_a_secret_is_masked_but_no_short_value(value):
    assert Mask([value, "1", "false"]).text("hunter@2 is false on line 1") == "*** is false on line 1"


@pytest.mark.parametrize("fields", [{"key": int}, {"key": str, "missing": str}])
def test_a_secret_that_pydantic_has_shortened_is_masked(fields):
    secret = "hunter2" * 10
    with pytest.raises(pydantic.ValidationError, match="hunter2") as raised:
        pydantic.create_model("Settings", **fields)(key=secret)
    assert "hunter2" not in Mask([secret]).text(str(raised.value))


@pytest.mark.real_time
async def test_output_is_masked_outside_the_loop_of_the_node():
    output = MaskedOutput(lambda size: asyncio.sleep(0, b"line"))
    output.mask = Mask(["hunter2"])
    output.mask.text = lambda text: f"{threading.get_ident()}\n"
    assert int(await output.read(10)) != threading.get_ident()


@pytest.mark.parametrize("size", [1, 3, 7, 1_000])
@pytest.mark.real_time
async def test_a_secret_is_masked_wherever_a_read_ends(size):
    printed = io.BytesIO(b"\xff" + "a hüntér2 b\n".encode() + "hüntér2.".encode() * 50)

    async def read(size):
        return printed.read(size)

    output, seen = MaskedOutput(read), b""
    output.mask = Mask(["hüntér2"])
    while piece := await output.read(size):
        seen += piece
    assert seen == b"\xffa *** b\n" + b"***." * 50
