"""All views of real nodes agree with what clients get."""

import pytest

from tests.cluster.harness import Cluster, until
from tests.cluster.membership import incidents

pytestmark = pytest.mark.cluster
ROW = b'[{"x": 271828}]'
# Listed for ten minutes if the gateway's probes happen to cause a third crash on one node.
OPTIONAL_KINDS = {"model-crashes"}


def test_a_sound_node_passes_the_check_without_a_model():
    with Cluster(1) as cluster:
        assert not cluster.json("status", "--check")["healthy"]


@pytest.mark.lengthy
def test_dead_models_and_an_expired_certificate_are_listed_everywhere_until_they_are_fixed(tmp_path):
    cluster = Cluster(2)
    cluster.configure("n2", **incidents.write_certificate(tmp_path, 90))
    with cluster:
        addresses = {member["name"]: member["http"] for member in cluster.members()}
        flags = {name: incidents.deploy_breakable(cluster, name) / name for name in ("raises", "crashes")}

        def statuses():
            return {incidents.fetch(addresses["n2"], f"/models/{name}", ROW)[0] for name in flags}

        def all_show(*kinds):
            views = incidents.kinds_by_view(cluster, addresses)
            return all(shown - OPTIONAL_KINDS == set(kinds) for shown in views.values())

        assert statuses() == {200}
        cluster.look("status", "--wait", "60")
        incidents.write_certificate(tmp_path, -1)
        for flag in flags.values():
            flag.touch()
        assert [statuses() for _ in range(3)] == [{422}] * 3
        until(lambda: all(cluster.json("explain", name)["attention"] for name in flags), "both models")
        until(lambda: all_show("model-failing", "certificate"), "all views")
        assert incidents.kinds_in(cluster.json("doctor")) - OPTIONAL_KINDS == {"model-failing", "certificate"}
        assert "271828" not in cluster.look("status")
        assert not incidents.passes_check(cluster)

        incidents.write_certificate(tmp_path, 90)
        for flag in flags.values():
            flag.unlink()
        until(all_show, "an empty list", timeout_s=60)
        assert statuses() == {200}  # the row during which it crashed is no longer refused
