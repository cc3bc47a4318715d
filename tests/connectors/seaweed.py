# SeaweedFS as an S3 server on loopback. The fixtures are in conftest.py.
from __future__ import annotations

import http.client
import json
import os
from pathlib import Path

from obstore.store import S3Store

from tests.cluster.harness import free_ports
from tests.connectors.servers import Server, program

KEY, SECRET = "test-key-id", "test-secret-value"
READER_KEY, READER_SECRET = "reader-key-id", "reader-secret-value"
BUCKET, PUBLIC_BUCKET = "data", "public"
PARTS = ("master", "volume", "filer", "s3")


def _identity(name, key, secret, *actions):
    return {"name": name, "credentials": [{"accessKey": key, "secretKey": secret}], "actions": actions}


IDENTITIES = [
    _identity("admin", KEY, SECRET, "Admin", "Read", "Write", "List"),
    _identity("reader", READER_KEY, READER_SECRET, "Read", "List"),
    {"name": "anonymous", "actions": [f"Read:{PUBLIC_BUCKET}", f"List:{PUBLIC_BUCKET}"]},
]


def environment(endpoint):
    """The variables with which a client reaches `endpoint`, and nothing else."""
    assert endpoint.startswith("http://127.0.0.1:")
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


def is_foreign(variable):
    """Whether it could lead a client to another server."""
    return variable.startswith("AWS_") or variable.lower().endswith("_proxy")


class S3Server(Server):
    """It has the buckets BUCKET and PUBLIC_BUCKET, which anybody may read."""

    @property
    def endpoint(self):
        return f"http://127.0.0.1:{self.port}"

    def store(self, bucket=BUCKET, prefix=None):
        """An independent client."""
        return S3Store(
            bucket,
            prefix=prefix,
            endpoint=self.endpoint,
            aws_endpoint_url_s3=self.endpoint,
            region="us-east-1",
            access_key_id=KEY,
            secret_access_key=SECRET,
            client_options={"allow_http": True},
        )


class Seaweed(S3Server):
    """In version 4.18, all writes but the first wait until the server has run for 15 s."""

    def __init__(self, folder: Path):
        first = free_ports(8)
        ports = (f"-{part}.port{grpc}" for part in PARTS for grpc in ("", ".grpc"))
        self._grpc_ports = {part: first + 2 * at + 1 for at, part in enumerate(PARTS)}
        (folder / "s3.json").write_text(json.dumps({"identities": IDENTITIES}))
        command = [
            *(program("weed"), "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"),
            *(f"{flag}={first + at}" for at, flag in enumerate(ports)),
            *("-filer", "-filer.localSocket=filer.sock", "-s3", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0"),
            *("-s3.config=s3.json", "-master.volumeSizeLimitMB=1024", "-volume.max=40"),
            "-master.peers=none",  # no election
        ]
        variables = {name: value for name, value in os.environ.items() if not is_foreign(name)}
        super().__init__(command, first + 6, folder / "weed.log", cwd=folder, env=variables)
        self.filer_port = first + 4

    def start(self):
        super().start()
        for bucket in (BUCKET, PUBLIC_BUCKET):
            self.filer("POST", f"/buckets/{bucket}/")
        return self

    def kill(self):
        super().kill()
        for part, port in self._grpc_ports.items():  # no option moves these sockets
            Path(f"/tmp/seaweedfs-{part}-grpc-{port}.sock").unlink(missing_ok=True)

    def reader(self):
        """The variables of a user who may not write."""
        return {"AWS_ACCESS_KEY_ID": READER_KEY, "AWS_SECRET_ACCESS_KEY": READER_SECRET}

    def make_folder(self, key):
        self.filer("POST", f"/buckets/{BUCKET}/{key}/")

    def uploads(self):
        """The multipart uploads that are neither completed nor aborted."""
        return self.filer("GET", f"/buckets/{BUCKET}/.uploads/").get("Entries") or []

    def filer(self, method, path):
        """The response of the file server behind the S3 API, as JSON."""
        connection = http.client.HTTPConnection("127.0.0.1", self.filer_port, timeout=30)
        try:
            connection.request(method, path, headers={"Accept": "application/json"})
            return json.loads(connection.getresponse().read() or "{}")
        finally:
            connection.close()
