"""An input for a job that lasts long enough to watch: the images of digits.zip, many times.

Usage: python3 examples/digits/repeat.py TIMES OUTPUT.zip
"""

import argparse
import zipfile
from pathlib import Path


def write_repeated(times: int, output: Path) -> None:
    with zipfile.ZipFile(Path(__file__).with_name("digits.zip")) as source:
        images = {name: source.read(name) for name in source.namelist()}
    with zipfile.ZipFile(output, "w") as archive:
        for copy in range(times):
            for name, image in images.items():
                archive.writestr(f"{copy:03}/{name}", image)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Write the images of digits.zip several times into one archive.")
    parser.add_argument("times", type=int)
    parser.add_argument("output", type=Path)
    arguments = parser.parse_args()
    write_repeated(arguments.times, arguments.output)
