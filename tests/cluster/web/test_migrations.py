"""Django's migrations in the sandbox."""

from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import serving_cluster
from tests.cluster.web.migrating import follow_migrations


def test_a_django_app_keeps_its_rows_through_good_and_bad_migrations(tmp_path):
    with serving_cluster(1) as cluster:
        gateway = "http://" + until(lambda: cluster.members()[0]["http"], "the gateway")
        follow_migrations(cluster, gateway, tmp_path, {})
