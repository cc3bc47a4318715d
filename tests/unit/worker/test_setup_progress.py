"""The lines that a user gets while packages are installed: one for each change of the text."""

import asyncio

from idunno.worker.environments.progress import DETAIL_S, RESOLVING, Progress
from idunno.worker.environments.wheel_lists import Wheel

WHEELS = [Wheel(f"package{number}-1.0-py3-none-any.whl", "", 1000) for number in range(46)]


async def lines_of_an_install(seconds_each):
    now_s, texts = 0.0, []
    progress = Progress(lambda: now_s)
    progress.begin(RESOLVING)
    for wheel in WHEELS:
        pip = asyncio.StreamReader()
        pip.feed_data(f"Downloading {wheel.file}\n".encode())
        pip.feed_eof()
        await progress.lines.read(pip)
        texts.append(str(progress))
        now_s += seconds_each
    for _ in progress.each_wheel("installing", WHEELS):
        texts.append(str(progress))
        now_s += seconds_each
    progress.begin("")
    assert str(progress) == ""
    return list(dict.fromkeys(texts))


async def test_a_quick_install_has_one_line_for_each_step():
    assert len(await lines_of_an_install(DETAIL_S / 100)) == 2


async def test_a_slow_step_names_its_package_at_intervals():
    _, downloading, _, installing = await lines_of_an_install(DETAIL_S / 40)
    assert WHEELS[40].file in downloading
    assert WHEELS[40].pin in installing
