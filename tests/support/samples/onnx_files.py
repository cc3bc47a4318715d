# ONNX files whose weights are in external data files.
from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import onnx
from onnx import TensorProto, external_data_helper, helper, numpy_helper


def weight(name: str, location: str = "") -> TensorProto:
    """A tensor with its values in the file `location`, or in itself."""
    tensor = numpy_helper.from_array(np.arange(300, dtype=np.float32), name)
    if location:
        external_data_helper.set_external_data(tensor, location, offset=0, length=1200)
        tensor.ClearField("raw_data")
        tensor.data_location = TensorProto.EXTERNAL
    return tensor


def model(initializers: Sequence[TensorProto], nodes: Sequence[onnx.NodeProto] = ()) -> onnx.ModelProto:
    value = helper.make_tensor_value_info("x", TensorProto.FLOAT, ["N"])
    return helper.make_model(helper.make_graph(nodes, "g", [value], [value], initializer=initializers))
