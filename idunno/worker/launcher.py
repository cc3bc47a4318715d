# A node of an earlier release that still runs after an upgrade of its package starts its sandboxed
# processes by this path, and names their modules as they were called then.
import os
import runpy
import sys

MOVED = {
    "idunno.worker.child": "idunno.runner.main",
    "idunno.worker.training.finder_process": "idunno.features.training.runner.find_model",
    "idunno.worker.training.script_process": "idunno.features.training.runner.script",
}

if __name__ == "__main__":
    sys.argv[1] = MOVED.get(sys.argv[1], sys.argv[1])
    package = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    runpy.run_path(os.path.join(package, "sandbox", "child", "launcher.py"), run_name="__main__")
