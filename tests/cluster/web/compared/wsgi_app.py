import hashlib

from flask import Flask, Response, request

app = Flask(__name__)


@app.post("/predict")
def predict():
    return {"churn": 1 / request.json["tenure"]}


@app.route("/echo/<path:rest>", methods=["GET", "PUT", "OPTIONS", "PROPFIND"])
def echo(rest):
    framing = ("Connection", "Content-Length", "Transfer-Encoding")
    return [
        [request.method, rest, request.url, request.remote_addr, request.cookies],
        sorted(header for header in request.headers if header[0] not in framing),
        hashlib.sha256(request.get_data()).hexdigest(),
    ]


@app.post("/upload")
def upload():
    return Response(request.files["file"].read(), mimetype=request.files["file"].mimetype)


@app.get("/status/<int:status>")
def with_status(status):
    response = Response(status=status)
    response.set_cookie("a", "1")
    response.headers.add("X-Between", "caf\xe9")
    response.set_cookie("b", "2", httponly=True)
    return response


@app.get("/stream")
def stream():
    length, fail = request.args.get("length"), request.args.get("fail")

    def pieces():
        yield from (b"a" * 500_000, b"", b"b" * 500_000)
        assert not fail

    return Response(pieces(), headers={"content-length": length} if length else {})


@app.get("/health/")
def health():
    return "the app's own"
