"""A container's files, with their owners and deletions, outlast the loss of their holder."""

import contextlib

import pytest
import requests

from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import serving_cluster
from tests.containers.volumes.shell_app import ADD, DOCKERFILE, SHELL

pytestmark = pytest.mark.cluster


def test_its_secondary_has_the_image_and_takes_over(engine, tmp_path):
    tag = engine.build("kept", DOCKERFILE.format(user=1001, files="old other"), {"shell": SHELL})

    def paired():
        volume = cluster.json("volume", "show", "kept")
        return volume if volume["secondary"] else None

    def sh(script):
        with contextlib.suppress(requests.RequestException):
            response = requests.post(f"http://{address}/web/kept/cgi-bin/shell", data=script, timeout=60)
            return response.ok and response.text.split()
        return None

    with serving_cluster(3) as cluster:
        cluster.command("config", "kept", "--volume", "/var/lib/db")
        cluster.command("deploy", "kept", f"image:{engine.save(tag, tmp_path / 'kept.tar')}", "--port", "8080")
        volume = until(paired, "a secondary", timeout_s=90)
        address = next(one["http"] for one in cluster.members() if one["name"] != volume["node"])
        until(lambda: any(cluster.directory.glob(f"{volume['secondary']}/image-records/*")), "the image")
        assert sh(f"{ADD}; rm shipped/old; chmod 640 rows") == ["1"] * 4

        cluster.kill(volume["node"])
        until(lambda: sh("echo up"), "an answer", timeout_s=90)
        found = sh(f"{ADD}; ls shipped; stat -c %u:%a rows /var/lib/db/rows")
        assert found == [*["2"] * 4, "other", "1001:640", "1001:644"]
        assert until(paired, "the next secondary", timeout_s=90)["node"] == volume["secondary"]
