from __future__ import annotations

import pytest

from tests.needs import lack_for_links


@pytest.fixture(autouse=True, scope="session")
def _real_links() -> None:
    if lack := lack_for_links():
        pytest.skip(lack)
