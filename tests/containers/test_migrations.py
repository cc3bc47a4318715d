"""Django's migrations in a container."""

import pytest

from tests.cluster.web.migrating import follow_migrations

DOCKERFILE = """FROM python:3.14-slim
RUN python -m venv /opt/venv && /opt/venv/bin/pip install django gunicorn
WORKDIR /app
COPY . .
CMD PYTHONPATH=/app /opt/venv/bin/gunicorn --workers 2 --bind 0.0.0.0:8000 shop.wsgi
"""


@pytest.mark.timeout(900)
def test_an_images_own_server_keeps_its_rows_through_good_and_bad_migrations(python314, cluster, gateway, tmp_path):
    follow_migrations(cluster, gateway, tmp_path, {"Dockerfile": DOCKERFILE}, "--container")
