"""Libraries with a thread pool, on an idle machine and beside busy processes.

    python -m bench hosting busy_cores MODEL.gguf [LIBRARY ...]

Each library runs in three processes, which take turns: with its own defaults and a thread for each
core, with what idunno sets, and with one thread. It needs the extra `models`. The function of
each library says what one call is.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

CORES, ROUNDS, ROUND_S = len(os.sched_getaffinity(0)), 5, 0.4
BUSY = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: pass"


def llama(gguf, contender, threads):
    """8 tokens."""
    from idunno.plugins.runtimes.gguf.engine import Engine
    from idunno.plugins.runtimes.gguf.sizes import Sizes

    server = Engine(Path(gguf), Sizes(512, 1), threads)._server
    return lambda: server.handle_completions({"prompt": "x", "max_tokens": 8, "ignore_eos": True})


def onnxruntime(gguf, contender, threads):
    """MiniLM, one text of 32 tokens."""
    import numpy as np
    import onnxruntime as ort
    from huggingface_hub import hf_hub_download

    from idunno.plugins.runtimes.encoder.engine import SPINNING

    options = ort.SessionOptions()
    options.intra_op_num_threads = threads
    for name, value in SPINNING.items() if contender == "idunno" else ():
        options.add_session_config_entry(name, value)
    session = ort.InferenceSession(hf_hub_download("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx"), options)
    feeds = {one.name: np.ones((1, 32), np.int64) for one in session.get_inputs()}
    return lambda: session.run(None, feeds)


def ctranslate2(gguf, contender, threads):
    """whisper-tiny, one window."""
    import numpy as np
    from faster_whisper import WhisperModel
    from huggingface_hub import snapshot_download

    from idunno.plugins.runtimes.whisper.convert import convert

    with tempfile.TemporaryDirectory() as folder:
        given = snapshot_download("openai/whisper-tiny", allow_patterns=["*.json", "model.safetensors"])
        convert(Path(given), Path(folder), {"compute_type": "float32"})
        model = WhisperModel(folder, "cpu", cpu_threads=threads)
    return lambda: list(model.transcribe(np.zeros(16_000, np.float32), "en", beam_size=1, temperature=0)[0])


def pytorch(gguf, contender, threads):
    """A transformer of MiniLM's size, 32 tokens."""
    import torch

    torch.set_grad_enabled(False)
    model = torch.nn.TransformerEncoder(torch.nn.TransformerEncoderLayer(384, 12, 1536, batch_first=True), 6).eval()
    return lambda: model(torch.ones(1, 32, 384))


def _trees(model):
    """100 trees, 300 rows."""
    import numpy as np

    rows = np.random.default_rng(0).random((300, 20))
    model.fit(rows, rows.sum(1))
    return lambda: model.predict(rows)


def xgboost(gguf, contender, threads):
    from xgboost import XGBRegressor

    return _trees(XGBRegressor(n_jobs=threads))


def lightgbm(gguf, contender, threads):
    from lightgbm import LGBMRegressor

    return _trees(LGBMRegressor(n_jobs=threads, verbose=-1))


def openblas(gguf, contender, threads):
    """64 rows through ten layers of 512."""
    import numpy as np

    rows, weights = np.ones((64, 512)), np.ones((512, 512))
    return lambda: [np.tanh(rows @ weights) for _ in range(10)]


LIBRARIES = {one.__name__: one for one in (llama, onnxruntime, ctranslate2, pytorch, xgboost, lightgbm, openblas)}


def contend(gguf, library, contender):
    """Prints its calls a second once it has loaded, and then for each line of its input."""
    call = LIBRARIES[library](gguf, contender, int(os.environ["OMP_NUM_THREADS"]))
    while True:
        began, count = time.perf_counter(), 0
        while (took_s := time.perf_counter() - began) < ROUND_S:
            call()
            count += 1
        print(count / took_s, flush=True)
        if not sys.stdin.readline():
            return


def rate(process):
    print(file=process.stdin, flush=True)
    return float(process.stdout.readline())


def compare(gguf, library):
    from idunno.ipc.spawn import VARIABLES

    every = {"OMP_NUM_THREADS": str(CORES)}
    variables = {"defaults": every, "idunno": VARIABLES | every, "one thread": {"OMP_NUM_THREADS": "1"}}
    with ExitStack() as stack:
        processes, pipes = {}, {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        for name, own in variables.items():
            words, env = [sys.executable, "-m", __spec__.name, "--contend", gguf, library, name], os.environ | own
            started = subprocess.Popen(words, env=env | {"ORT_DISABLE_TELEMETRY": "1"}, start_new_session=True, **pipes)
            processes[name] = stack.enter_context(started)
            started.stdout.readline()
        for busy in range(CORES + 1):
            if busy:
                stack.callback(
                    stack.enter_context(subprocess.Popen([sys.executable, "-c", BUSY], start_new_session=True)).kill
                )
            rounds = [{name: rate(one) for name, one in processes.items()} for _ in range(ROUNDS)]
            rates = ", ".join(f"{name} {statistics.median(one[name] for one in rounds):.3g}" for name in processes)
            print(f"{library}, calls a second beside {busy} busy processes: {rates}", flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "--contend":
        contend(*sys.argv[2:])
    else:
        for library in sys.argv[2:] or LIBRARIES:
            compare(sys.argv[1], library)
