from __future__ import annotations

import pytest

from tests.browser.chromium import PROGRAM, Chromium, Page
from tests.needs import not_installed


@pytest.fixture(scope="package")  # even an idle one takes CPU time
def browser(tmp_path_factory):
    if PROGRAM is None:
        pytest.skip(not_installed("Chromium", "chromium"))
    with Chromium(tmp_path_factory.mktemp("chromium")) as browser:
        yield browser


@pytest.fixture
def page(browser):
    """A new tab, whose console must be empty in the end."""
    page = Page(browser)
    yield page
    page.close()
    assert page.complaints == []
