"""MinIO and Ceph on loopback, which take SeaweedFS's place under `scripts/test --stores`."""

from __future__ import annotations

import json
import os
import subprocess
import uuid
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from unittest.mock import patch

from botocore.exceptions import ClientError
from botocore.session import Session

from tests.cluster.harness import free_ports, until
from tests.connectors.seaweed import BUCKET, KEY, PUBLIC_BUCKET, SECRET, S3Server, environment, is_foreign
from tests.connectors.servers import START_S, Server, program

READ = ("GetObject", "ListBucket")
CEPH_CONF = """
[global]
fsid = {fsid}
mon host = v2:127.0.0.1:{monitor}
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
run dir = {folder}
crash dir = {folder}
admin socket =
log file =
mon cluster log to file = false
mon data = {folder}/mon
mon data avail crit = 0
osd data = {folder}/osd
osd objectstore = memstore
memstore device bytes = 4G
osd pool default size = 1
osd pool default pg num = 4
osd crush chooseleaf type = 0
rgw data = {folder}
rgw frontends = beast endpoint=127.0.0.1:{port}
rgw thread pool size = 32
"""


def _policy(bucket, rights, **more):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    statement = {"Effect": "Allow", "Action": [f"s3:{right}" for right in rights], "Resource": resources, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class _WithPolicies(S3Server):
    """Set up through S3's own API. `user(*rights)` gives the variables of a user of BUCKET."""

    def start(self):
        def is_ready():
            with suppress(ClientError):
                return self.client.list_buckets()

        with ExitStack() as on_error:
            super().start()
            on_error.callback(self.kill)
            until(is_ready, "the S3 API", timeout_s=START_S)
            for bucket in (BUCKET, PUBLIC_BUCKET):
                self.client.create_bucket(Bucket=bucket)
            self.client.put_bucket_policy(Bucket=PUBLIC_BUCKET, Policy=_policy(PUBLIC_BUCKET, READ, Principal="*"))
            on_error.pop_all()
        return self

    @cached_property
    def client(self):
        return self._client_of("s3")

    def _client_of(self, service):
        variables = environment(self.endpoint) | {"AWS_REQUEST_CHECKSUM_CALCULATION": "when_required"}
        with patch.dict(os.environ, variables, clear=True):
            return Session().create_client(service, "us-east-1", endpoint_url=self.endpoint)

    def reader(self):
        return self.user(*READ)

    def make_folder(self, key):
        self.client.put_object(Bucket=BUCKET, Key=f"{key}/")

    def uploads(self):
        return [one["UploadId"] for one in self.client.list_multipart_uploads(Bucket=BUCKET).get("Uploads", [])]


class Minio(_WithPolicies):
    def __init__(self, folder: Path):
        port = free_ports(1)
        variables = {name: value for name, value in os.environ.items() if not is_foreign(name)}
        variables |= {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "HOME": str(folder)}
        variables |= dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off")
        command = [program("minio"), "server", "--quiet", "--address", f"127.0.0.1:{port}", folder / "data"]
        super().__init__(command, port, folder / "minio.log", env=variables)

    def user(self, *rights):
        role = {"RoleArn": "arn:minio:iam:::role/unused", "RoleSessionName": "test", "Policy": _policy(BUCKET, rights)}
        keys = self._client_of("sts").assume_role(**role)["Credentials"]
        return {
            "AWS_ACCESS_KEY_ID": keys["AccessKeyId"],
            "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"],
            "AWS_SESSION_TOKEN": keys["SessionToken"],
        }


class Ceph(_WithPolicies):
    """A monitor, an OSD in memory and the gateway. Telemetry needs a manager, and there is none."""

    def __init__(self, folder: Path):
        port, self._folder, self._daemons = free_ports(2), folder, ExitStack()
        settings = CEPH_CONF.format(fsid=uuid.uuid4(), monitor=port + 1, port=port, folder=folder)
        (folder / "ceph.conf").write_text(settings)
        (folder / "osd").mkdir()
        super().__init__(self._command("radosgw", "-d"), port, folder / "ceph.log")

    def start(self):
        with ExitStack() as daemons:
            monitor = ("ceph-mon", "-i", "a", "--public-addr", f"v2:127.0.0.1:{self.port + 1}")
            self._run(*monitor, "--mkfs")
            daemons.enter_context(Server(self._command(*monitor, "-d"), self.port + 1, self.log))
            osd = ("ceph-osd", "-i", "0", "--osd-uuid", str(uuid.uuid4()))
            self._run("ceph", "osd", "new", osd[-1])
            self._run(*osd, "--mkfs")
            with self.log.open("ab") as log:
                process = daemons.enter_context(subprocess.Popen(self._command(*osd, "-d"), stderr=log))
            daemons.callback(process.kill)
            self._add_user(KEY, SECRET)  # waits for the OSD
            super().start()
            self._daemons = daemons.pop_all()
        return self

    def kill(self):
        super().kill()
        self._daemons.close()

    def user(self, *rights):
        key, secret = uuid.uuid4().hex, uuid.uuid4().hex
        self._add_user(key, secret)
        policy = _policy(BUCKET, rights, Principal={"AWS": [f"arn:aws:iam:::user/{key}"]})
        self.client.put_bucket_policy(Bucket=BUCKET, Policy=policy)
        return {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}

    def _add_user(self, key, secret):
        names = (f"--{option}={key}" for option in ("uid", "display-name", "access-key"))
        self._run("radosgw-admin", "user", "create", *names, f"--secret={secret}")

    def _command(self, name, *arguments):
        return [program(name), "--conf", self._folder / "ceph.conf", *arguments]

    def _run(self, *words):
        done = subprocess.run(self._command(*words), capture_output=True, text=True, timeout=2 * START_S, check=False)
        assert done.returncode == 0, done.stderr
