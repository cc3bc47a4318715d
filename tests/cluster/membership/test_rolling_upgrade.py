"""The steps of the upgrade guide, while clients of both releases and of HTTP send requests."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import idunno
from idunno.base.version import VERSION
from tests.cluster.harness import TOP, free_ports, until
from tests.cluster.membership import steady_load
from tests.cluster.membership.old_releases import PREVIOUS, PREVIOUS_COMMIT, Mixed, old_release

pytestmark = [pytest.mark.cluster, pytest.mark.lengthy]


def test_no_request_fails_while_the_nodes_are_upgraded_in_turn(tmp_path, record_property):
    (tmp_path / "double.py").write_text("def predict(batch):\n    return batch[:, 0] * 2\n")
    (tmp_path / "times.py").write_text(
        "def predict(batch: list, *, factor=1):\n    return [factor * x for x in batch]\n"
    )
    senders = (PREVIOUS, VERSION, "http")

    def sent():
        return {name: path.stat().st_size for name in senders if (path := tmp_path / name).exists()}

    def all_go_on():
        before = sent()

        def have_sent_more():
            for load in loads:
                assert not load.done(), load.exception()
            return all(sent().get(name, 0) > before.get(name, 0) + 3 for name in senders)

        until(have_sent_more, "requests of all clients", timeout_s=60)

    with Mixed(3, old_release(PREVIOUS_COMMIT)) as cluster, ThreadPoolExecutor(3) as pool:
        port = free_ports(3)
        addresses = [f"127.0.0.1:{port + at}" for at in range(3)]
        for name, address in zip(cluster.names(), addresses, strict=True):
            cluster.configure(name, http=address, unready_s=1)
        cluster.restart_all(cluster.old)
        for name in ("double", "times"):
            cluster.old_command("deploy", name, str(tmp_path / f"{name}.py"), "--workers", "2")
        with idunno.connect(cluster.directory) as client:
            loads = [
                pool.submit(cluster.old_call, steady_load.by_client, tmp_path),
                pool.submit(steady_load.by_client, client, tmp_path),
                pool.submit(steady_load.by_http, addresses, tmp_path),
            ]
            try:
                for name in cluster.names():
                    all_go_on()
                    cluster.restart(name, TOP)
                    cluster.command("status", "--check", "--wait", "60", where=str(cluster.directory / name))
                assert cluster.json("upgrade")["raised"]
                all_go_on()
            finally:
                (tmp_path / "stop").touch()
            for load in loads:
                load.result()
            assert len(client.ls()) == sent()[PREVIOUS] + sent()[VERSION]
    record_property("requests", sent())
