# A request whose time ends at a node.
from __future__ import annotations

import pytest

from idunno.base.errors import DeadlineExceeded
from idunno.client.serving.predictions import Predictions


async def test_what_the_node_waited_for_is_not_hidden_by_a_second_try(tmp_path):
    said = ["it waits for memory", "node n3 has no process"]

    class Late:
        def open(self, method, request, timeout_s):
            raise DeadlineExceeded(said.pop(0))

    (tmp_path / "row.json").write_text("[[1]]")
    with pytest.raises(DeadlineExceeded, match="it waits for memory"):
        await Predictions(Late(), None, 60.0).predict("m", tmp_path / "row.json")
