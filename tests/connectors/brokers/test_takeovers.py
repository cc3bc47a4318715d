from __future__ import annotations

import pytest

from tests.connectors.brokers import takeovers

pytestmark = pytest.mark.cluster

SCORE = """
def predict(batch: list[dict]):
    return [row["age"] / 4 + row["spent"] / 50 for row in batch]
"""


def test_a_pipeline_loses_no_message_when_its_machine_dies_three_times(tmp_path):
    (tmp_path / "score.py").write_text(SCORE)
    takeovers.run(tmp_path, tmp_path / "score.py", lambda rows: [r["age"] / 4 + r["spent"] / 50 for r in rows], 20)
