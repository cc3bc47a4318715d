import os
import shutil

import pytest

from idunno.worker.child import cpu_use


@pytest.mark.parametrize(("waited_s", "cores"), [(0.0, 1.0), (0.5, 2.0), (None, 1.0)])
def test_threads_that_wait_for_a_core_count_as_busy(tmp_path, monkeypatch, waited_s, cores):
    """None: the kernel does not count that time."""

    def after(seconds):
        for thread in (tmp_path / "proc/7/task/7", tmp_path / "proc/7/task/8"):
            thread.mkdir(parents=True, exist_ok=True)
            if waited_s is not None:
                (thread / "schedstat").write_text(f"1 {int(seconds * waited_s * 1e9)} 1")
        (tmp_path / "proc/7/stat").write_text(f"7 (python) R {'0 ' * 10}{seconds * os.sysconf('SC_CLK_TCK')} 0")

    monkeypatch.setattr(cpu_use, "Path", lambda path: tmp_path / path[1:])
    after(3)
    use = cpu_use.CpuUse(7)
    assert use.cores(0.0) == 0
    after(5)
    assert use.cores(2.0) == pytest.approx(cores)
    shutil.rmtree(tmp_path / "proc/7/task/8")
    assert use.cores(2.0) >= 1
