"""What users of a real cluster see if their S3 server has no conditional writes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from idunno.jobs.store import STAGED, lacks_conditions
from tests.connectors.s3.conditional_server import LACKING, MANNERS, Conditions
from tests.connectors.s3.lakes import running
from tests.connectors.s3.mock_aws import MockAws

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with MockAws() as aws, pytest.MonkeyPatch.context() as monkeypatch:
        server = Conditions(aws, monkeypatch)
        with running(1, SimpleNamespace(port=aws.server_port), tmp_path_factory.mktemp("warnings")) as cluster:
            yield cluster, server


def test_every_way_to_add_a_location_warns_once(site, tmp_path, caplog):
    cluster, server = site
    server.manners["added/"] = "ignores"
    url, warning = "s3://added/", lacks_conditions("s3://added/")
    (tmp_path / "cluster.toml").write_text(f'[locations."{url}"]\nwrite = ["{url}"]\n')
    for words in (["apply", str(tmp_path / "cluster.toml")], ["location", "add", url, "--write", url]):
        done = cluster.run(*words)
        assert (done.returncode, (done.stdout + done.stderr).count(warning)) == (0, 1)
    assert cluster.json("location", "add", url, "--write", url)["warnings"] == [warning]
    with cluster.connect() as client:
        assert client.add_location(url, write=url).warnings == [warning]
        assert caplog.text.count(warning) == 1
        assert [finding.level for finding in client.check() if warning in finding.text] == ["warning"]


def prepare(site, bucket, manner):
    """The server loses its conditions after the location was added, so no stored flag can know."""
    cluster, server = site
    server.objects[f"{bucket}/in/a.csv"] = b"x\n1\n2\n"
    with cluster.connect() as client:
        assert not client.add_location(f"s3://{bucket}/", write=f"s3://{bucket}/").warnings
    server.manners[f"{bucket}/"] = manner
    return f"s3://{bucket}/in/", f"s3://{bucket}/out/"


@pytest.mark.parametrize("manner", MANNERS)
def test_each_run_with_a_delta_output_warns(site, manner):
    cluster, server = site
    source, output = prepare(site, f"runs-{manner}", manner)
    for _ in range(2):  # the second has nothing to do
        done = cluster.run("infer", "double", source, "--output", output, "--format", "delta", timeout_s=90)
        shown = done.stdout + done.stderr
        assert done.returncode == 0, shown
        assert (lacks_conditions(output) in shown) == (manner in LACKING), shown
    assert not any(map(STAGED.search, server.objects))


def test_scheduled_run_warns_but_one_without_delta_does_not(site):
    source, output = prepare(site, "nightly", "ignores")
    with site[0].connect() as client:
        client.add_schedule("nightly", "double", source, output=output, cron="@yearly", format="delta")
        scheduled = client.wait(client.run_schedule("nightly").job)
        plain = client.infer("double", source, output="s3://nightly/plain/").wait()
    assert (scheduled.state, plain.state) == ("success", "success")
    assert lacks_conditions(output) in scheduled.note
    assert "conditional" not in plain.note
