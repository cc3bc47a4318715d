# Which files of a model reach its process as links, and which as copies.
from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import numpy
import onnx
import pytest

from idunno.worker.processes.shared_files import SharedFiles


@pytest.mark.parametrize(("runs_code", "has_onnx"), [(True, True), (True, False), (False, True)])
@pytest.mark.real_time
async def test_external_data_is_copied_only_for_code_that_has_the_package_onnx(tmp_path, runs_code, has_onnx):
    weights = onnx.numpy_helper.from_array(numpy.arange(1000.0), "w")
    model = onnx.helper.make_model(onnx.helper.make_graph([], "g", [], [], [weights]))
    (tmp_path / "model/part").mkdir(parents=True)
    onnx.save(model, tmp_path / "model/part/m.onnx", save_as_external_data=True, location="weights")
    (tmp_path / ("onnx" if has_onnx else "other")).mkdir()
    files = SharedFiles(SimpleNamespace(own="", volume=None, given=str(tmp_path / "given"), path=[str(tmp_path)]))
    shared = Path(await files.share_model(str(tmp_path / "model"), runs_code=runs_code), "part")
    links = {path.name: path.stat().st_nlink for path in shared.iterdir()}
    assert links == {"m.onnx": 2, "weights": 1 if runs_code and has_onnx else 2}
    assert (shared / "weights").read_bytes() == numpy.arange(1000.0).tobytes()
