import pytest

import idunno


@pytest.fixture
def client(cluster):
    with idunno.connect(str(cluster.directory)) as client:
        yield client
