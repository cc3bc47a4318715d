import hashlib

from fastapi import FastAPI, Request, Response, UploadFile
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import StreamingResponse
from pydantic import BaseModel

app = FastAPI()
app.add_middleware(CORSMiddleware, allow_origins=["*"], allow_methods=["*"])


class Row(BaseModel):
    tenure: int


@app.post("/predict")
def predict(row: Row):
    return {"churn": 1 / row.tenure}


@app.api_route("/echo/{rest:path}", methods=["GET", "HEAD", "PUT", "OPTIONS", "PROPFIND"], include_in_schema=False)
async def echo(request: Request, rest: str):
    framing = ("connection", "content-length", "transfer-encoding")
    return [
        [request.method, rest, str(request.url), request.client.host, request.cookies],
        [repr(request.scope[name]) for name in ("raw_path", "query_string", "root_path", "http_version")],
        [header for header in request.headers.items() if header[0] not in framing],
        hashlib.sha256(await request.body()).hexdigest(),
    ]


@app.post("/upload")
async def upload(file: UploadFile):
    return Response(await file.read(), media_type=file.content_type)


@app.get("/status/{status}")
def with_status(status: int):
    response = Response(status_code=status)
    response.set_cookie("a", "1")
    response.headers.append("x-between", "caf\xe9")
    response.set_cookie("b", "2", httponly=True)
    return response


@app.api_route("/stream", methods=["GET", "HEAD"], include_in_schema=False)
def stream(length: str = "", fail: bool = False):
    def pieces():
        yield from (b"a" * 500_000, b"", b"b" * 500_000)
        assert not fail

    return StreamingResponse(pieces(), headers={"content-length": length} if length else {})


@app.get("/health/")
def health():
    return "the app's own"
