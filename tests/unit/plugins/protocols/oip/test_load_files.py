import json

import pytest

from idunno.base.errors import InvalidArgument
from idunno.plugins.protocols.oip.core.load_files import load_files


def files(parameters):
    return load_files(json.dumps({"parameters": parameters}).encode())


def test_the_files_of_the_highest_version_are_taken():
    sent = {"config": '{"max_batch_size": 8}', "file:9/old": "AA==", "file:10/a": "YQ==", "file:10/b/c": "Yg=="}
    assert files(sent) == {"a": b"a", "b/c": b"b"}
    assert files({"unload_dependents": False}) == load_files(b" ") == {}


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        ({"file:model.onnx": "YQ=="}, "not of the form"),
        ({"file:1/a": "Y Q"}, "not base64"),
        ({"file:1/a": "ü"}, "not base64"),
        ({"file:1/a": ""}, "no content"),
        ({"config": "{}"}, "without files"),
        ({"config": '{"output": [{"reshape": {"shape": []}}]}', "file:1/a": "YQ=="}, "reshape"),
    ],
)
def test_what_cannot_be_followed_is_refused(sent, why):
    with pytest.raises(InvalidArgument, match=why):
        files(sent)
