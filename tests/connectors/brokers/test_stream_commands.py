# The commands for streams, on a real node with a real Redis.
from __future__ import annotations

import tomllib
import urllib.request
import zipfile

import pytest
import redis as redis_py

from tests.cluster.harness import Cluster, CommandFailed, stored_files, until
from tests.connectors.brokers.support import PASSWORD, Redis

pytestmark = pytest.mark.slow


def test_a_stream_is_added_watched_declared_and_removed(redis, topic, tmp_path):
    source, target = redis.url(topic), redis.url(f"{topic}-out")
    with Cluster(1) as cluster:
        cluster.look("deploy", "echo", "example:echo")
        for value in ("one", "two"):
            redis.client.xadd(topic, {"text": value})
        added = cluster.look("stream", "add", "s", "echo", "--from", source, "--to", target)
        assert added.startswith("s is running on n1, lag ")
        until(lambda: "stream      s is running on n1, lag 0" in cluster.look("status") or None, "no lag")
        assert redis.client.xlen(f"{topic}-out") == 2
        assert cluster.look("top").splitlines()[-1].split()[:4] == ["s", "echo", "running", "n1"]
        with urllib.request.urlopen(f"http://{cluster.members()[0]['http']}/metrics", timeout=10) as response:
            metrics = response.read().decode()
        assert 'idunno_stream_lag_messages{stream="s"} 0' in metrics
        assert 'idunno_stream_succeeded_total{stream="s"} 2' in metrics
        assert cluster.look("stream", "pause", "s") == "s paused\n"

        file, exported = tmp_path / "cluster.toml", cluster.look("export")
        assert tomllib.loads(exported)["streams"] == {"s": {"model": "echo", "from": source, "to": target}}
        file.write_text(exported)
        assert cluster.look("apply", str(file), "--prune") == "nothing to change\n"
        file.write_text(f'[streams.back]\nmodel = "echo"\nfrom = "{target}"\nto = "{source}"\n')
        with pytest.raises(CommandFailed, match="back > s > back"):
            cluster.look("apply", str(file))
        changes = cluster.json("apply", str(file), "--prune", "--dry-run")["changes"]
        assert [(one["action"], one["name"]) for one in changes] == [("remove", "s"), ("add", "back")]  # echo stays
        file.write_text(f"{exported}max_failures = 5\n")
        assert "~ stream s: max_failures = 5" in cluster.look("apply", str(file))
        (listed,) = cluster.json("stream", "ls")
        assert (listed["state"], listed["max_failures"], listed["succeeded"]) == ("paused", 5, 2)

        for _ in range(12):
            redis.client.xadd(topic, {"key": "k", "value": b"\0\0\0\0\7{}", "header:content-type": "application/json"})
        cluster.look("stream", "resume", "s")
        (listed,) = until(lambda: [one for one in cluster.json("stream", "ls") if one["failed"] == 12], "dead letters")
        assert listed["state"] == "running"
        assert b"Schema Registry" in redis.client.xrange(f"{topic}-out.dlq")[0][1][b"header:idunno-error"]
        assert "Schema Registry" in cluster.look("status")

        assert cluster.look("stream", "rm", "s") == "s removed\n"
        assert cluster.json("stream", "ls") == []


def test_a_password_reaches_the_broker_and_nothing_else(tmp_path, monkeypatch):
    monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)
    (tmp_path / "spy.py").write_text("import os\ndef predict(batch):\n    return [str(os.environ)] * len(batch)")
    with Redis(tmp_path, "--requirepass", PASSWORD) as server, Cluster(1) as cluster:
        client = redis_py.Redis("127.0.0.1", server.port, password=PASSWORD)
        client.xadd("in", {"value": "[1]"})
        cluster.look("deploy", "spy", str(tmp_path / "spy.py"))
        seen = [cluster.look("stream", "add", "s", "spy", "--from", server.url("in"), "--to", server.url("out"))]
        seen.append(str(until(lambda: client.xrange("out"), "an output")))
        url = server.url("other").replace("//", f"//:{PASSWORD}@")
        with pytest.raises(CommandFailed) as refused:
            cluster.look("stream", "add", "t", "spy", "--from", url, "--to", server.url("out"))
        client.config_set("requirepass", "another")
        client.client_kill_filter(_type="normal")
        until(lambda: cluster.json("stream", "ls")[0]["state"] == "waiting", "a refused login")
        seen += [refused.value.error, *map(cluster.look, ("export", "status"))]
        cluster.look("dump", str(tmp_path / "dump.zip"))
        stored = [content for _, content in stored_files(cluster.directory)]
    with zipfile.ZipFile(tmp_path / "dump.zip") as dump:
        everything = [*(text.encode() for text in seen), *map(dump.read, dump.namelist()), *stored]
    assert "environ" in seen[1]
    assert not [data for data in everything if PASSWORD.encode() in data]
