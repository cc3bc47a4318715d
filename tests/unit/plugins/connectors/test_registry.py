from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.jobs.connectors import source_of
from idunno.plugins.connectors.registry import without_secrets


@pytest.mark.parametrize("separator", "?#;&")
@pytest.mark.parametrize("form", ["postgresql://db/shop{}password=hunter2", "postgresql://ann:hunter2{}x@db/shop"])
def test_a_mistyped_url_is_shown_without_its_password(form, separator):
    shown = without_secrets(form.format(separator))
    assert shown.startswith("postgresql://")
    assert "hunter2" not in shown


def test_a_jdbc_url_is_refused_without_its_password():
    with pytest.raises(InvalidArgument, match="postgresql://HOST") as refused:
        source_of("jdbc:postgresql://db/shop?password=hunter2")
    assert "hunter2" not in str(refused.value)
