"""Some of these tests import onnxruntime themselves: its telemetry is off here as in a model's
process."""

import os

os.environ["ORT_DISABLE_TELEMETRY"] = "1"
