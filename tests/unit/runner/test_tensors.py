# Outputs as tensors for clients.
from __future__ import annotations

import numpy as np

from idunno.runner.encoders.tensors import encode_output


def test_texts_stay_texts_however_they_come() -> None:
    for column in (["yes", "no\0"], np.array(["yes", "no\0"], object), [np.str_("yes"), "no\0"]):
        output, content = encode_output("y", column)
        assert (output.type, output.shape, content) == ("text", [], b'["yes"]\n["no\\u0000"]\n')
