# The forms in which a handler of TorchServe gets bodies, without its libraries.
import importlib
import sys
from unittest.mock import MagicMock, patch

LIBRARIES = ("torch", "ts", "ts.context", "ts.metrics.metric_cache_yaml_impl", "ts.model_loader")


def test_a_body_does_not_decide_in_which_form_its_neighbours_come() -> None:
    importlib.import_module("idunno.plugins.runtimes.interface.loading")  # what it loads must outlive the patch
    with patch.dict(sys.modules, dict.fromkeys(LIBRARIES, MagicMock())):
        loader = importlib.import_module("idunno.plugins.runtimes.torchserve.load")

    def handler(requests, context):
        if any(isinstance(one["body"], list) for one in requests):
            raise TypeError("no lists")
        return [type(one["body"]).__name__ for one in requests]

    service = MagicMock(_entry_point=handler)
    service.context.get_response_status.return_value = 200, ""
    assert loader._outputs(service, [b"{}", b"[1]"]) == ["dict", "bytearray"]
