"""A small S3 on loopback, with the rules of Amazon that SeaweedFS lacks, and the servers that give
out temporary credentials. It reads who has signed a request, but does not verify the signature."""

from __future__ import annotations

import base64
import hashlib
import json
import random
import re
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from idunno.client.buckets.inputs import open_input
from idunno.client.jobs.connectors import Source

TABLE = b"x\n1\n"
LARGE = random.Random(0).randbytes(3000)
NO_CHECKSUM = "Content-MD5 OR x-amz-checksum- HTTP header is required for requests with Object Lock parameters"


async def read(url="s3://lake/customers/a.csv"):
    file, _ = await open_input(Source(url), any_files=False)
    with file:
        return file.read()


def error(status, code, **fields):
    return status, f"<Error>{xml(Code=code, **fields)}</Error>", {}


def xml(**fields):
    return "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())


class MockAws(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects = {}  # by BUCKET/KEY
        self.uploads = {}  # by BUCKET/KEY, the parts by number
        self.regions = {}  # by bucket; the others are in us-east-1
        self.wrong_region_status = 301
        self.has_object_lock = False
        self.allowed_prefix = ""  # as in a policy with the condition s3:prefix
        self.page_keys = 1000
        self.container_token = None
        self.lifetime_s = 3600
        self.issued = 0  # temporary credentials
        self.signers, self.checksums, self.paths = [], [], []

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()

    def issue(self, name):
        self.issued += 1
        expiry = (datetime.now(UTC) + timedelta(seconds=self.lifetime_s)).strftime("%Y-%m-%dT%H:%M:%SZ")
        keys = {"AccessKeyId": f"{name}-{self.issued}", "SecretAccessKey": "hidden", "Expiration": expiry}
        return keys | {"Token": "hidden", "SessionToken": "hidden"}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        url = urlsplit(self.path)
        self.query = dict(parse_qsl(url.query, keep_blank_values=True))
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.paths.append(url.path)
        routes = {"/": self.sts, "/container": self.container, "/federation/credentials": self.sign_on}
        status, body, headers = routes.get(url.path, lambda: self.s3(unquote(url.path[1:])))()
        body = body.encode() if isinstance(body, str) else body
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def container(self):
        if self.headers.get("Authorization") != self.server.container_token:
            return 401, f"wrong token {self.headers.get('Authorization')}", {}
        return 200, json.dumps(self.server.issue("container")), {}

    def sts(self):
        if "Credential=base/" not in self.headers["Authorization"]:
            return 403, f"<ErrorResponse>{error(403, 'AccessDenied', Message='hidden')[1]}</ErrorResponse>", {}
        return 200, xml(AssumeRoleResponse=xml(AssumeRoleResult=xml(Credentials=xml(**self.server.issue("role"))))), {}

    def sign_on(self):
        keys = {name[0].lower() + name[1:]: value for name, value in self.server.issue("sso").items()}
        expiry_ms = int(datetime.fromisoformat(keys["expiration"]).timestamp() * 1000)
        return 200, json.dumps({"roleCredentials": keys | {"expiration": expiry_ms}}), {}

    def s3(self, path):
        server, (bucket, _, key) = self.server, path.partition("/")
        region = server.regions.get(bucket, "us-east-1")
        signed = re.search(r"Credential=([^/]+)/\d+/([^/]+)/", self.headers.get("Authorization", ""))
        if signed is None:
            return 403, "", {"x-amz-bucket-region": region}
        server.signers.append(signed[1])
        if signed[2] != region and server.wrong_region_status == 301:
            return error(301, "PermanentRedirect")
        if signed[2] != region:
            return error(400, "AuthorizationHeaderMalformed", Region=region)
        if not (key or self.query.get("prefix", "")).startswith(server.allowed_prefix):
            return error(403, "AccessDenied")
        if not key:
            return self.listing(bucket)
        return self.read(path) if self.command in ("GET", "HEAD") else self.write(path)

    def listing(self, bucket):
        prefix, entries = self.query.get("prefix", ""), set()
        for path, content in self.server.objects.items():
            if path.startswith(f"{bucket}/{prefix}"):
                name = path.removeprefix(f"{bucket}/{prefix}")
                if "delimiter" in self.query and "/" in name:
                    entries.add(xml(CommonPrefixes=xml(Prefix=f"{prefix}{name.partition('/')[0]}/")))
                else:
                    fields = xml(Key=prefix + name, Size=len(content), ETag='"1"', LastModified="2026-01-01T00:00:00Z")
                    entries.add(xml(Contents=fields))
        start = int(self.query.get("continuation-token", 0))
        end = start + self.server.page_keys
        more = xml(IsTruncated="true", NextContinuationToken=end) if end < len(entries) else ""
        return 200, xml(ListBucketResult="".join(sorted(entries)[start:end]) + more), {}

    def read(self, path):
        if (content := self.server.objects.get(path)) is None:
            return error(404, "NoSuchKey")
        headers = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if "Range" not in self.headers:
            return 200, content, headers
        first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
        return 206, content[first : last + 1], headers | {"Content-Range": f"bytes {first}-{last}/{len(content)}"}

    def write(self, path):
        server, headers = self.server, {"ETag": '"1"'}
        if self.command == "DELETE":
            del (server.uploads if "uploadId" in self.query else server.objects)[path]
            return 204, "", {}
        if "uploads" in self.query:
            server.uploads[path] = {}
            return 200, xml(InitiateMultipartUploadResult=xml(UploadId="1")), {}
        if self.command == "POST":
            server.objects[path] = b"".join(part for _, part in sorted(server.uploads.pop(path).items()))
            return 200, xml(CompleteMultipartUploadResult=xml(ETag='"1"')), {}
        server.checksums.append(checksum := self.headers.get("x-amz-checksum-sha256"))
        if checksum is not None:
            assert base64.b64decode(checksum) == hashlib.sha256(self.body).digest()
            headers["x-amz-checksum-sha256"] = checksum
        elif server.has_object_lock:
            return error(400, "InvalidRequest", Message=NO_CHECKSUM)
        if "partNumber" in self.query:
            server.uploads[path][int(self.query["partNumber"])] = self.body
        else:
            server.objects[path] = self.body
        return 200, "", headers
