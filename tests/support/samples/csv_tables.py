"""Seeded CSV files with the cells and names on which a reader may depart from pandas."""

import csv
import io
import random

NAMES = [
    "month",
    "# of rooms",
    "#",
    " BMI ",
    "Life span ",
    "a,b",
    "Größe",
    "id",
    "x.1",
    "text",
    "",
    "Unnamed: 0.1",
    "ID",
]
MISSING = ["", "", "NA", "N/A", "null", "NaN", "None", "#N/A", "-nan"]
CELLS = [
    ["1", "2", "-3", "12", "0"],
    ["01", "07", "12", "091", "00"],
    ["+1", " 2", "3 ", "-04"],
    ["1.5", "-0.25", ".5", "2.", "1e3", "1E-2", "3", "inf", "-Infinity", "0.1234567890123456789", "1.500"],
    ["True", "false", "TRUE", "False"],
    ["1,3", "3", "2,4", "101,205", "104,112,300", "1,234.5"],
    ["red", "dark red", " padded ", 'say "no"', "two\nlines", "a;b", "a|b", "#ff0000", "Süd", "C:\\dir", "kg"],
    ["2026-03-04", "03/04/2026", "12:30"],
]
ODD = [
    "none",
    "NONE",
    "NAN",
    " NA",
    "\\N",
    "#DIV/0!",
    "#NV",
    " ",
    "wahr",
    "1_000",
    "1'000",
    "0x1F",
    "１２",
    "−1",
    "?",
    "-",
]


def _column(chance, count):
    cells = chance.choices(chance.choice(CELLS), k=count)
    for others in (MISSING, ODD, chance.choice(CELLS)):
        if chance.random() < 0.3:
            cells[chance.choice([0, -1, chance.randrange(count)])] = chance.choice(others)
    return cells


def csv_table(seed, counts=(1, 2, 5, 30)):
    """A file with a header. It has no blank row where idunno takes that for none."""
    chance = random.Random(seed)
    names, count = chance.sample(NAMES, chance.randint(1, 5)), chance.choice(counts)
    names = [*names, "x"] if names == [""] else names
    rows = list(map(list, zip(*(_column(chance, count) for _ in names), strict=True)))
    for row in rows if len(names) == 1 else rows[-1:]:
        row[0] = row[0] if row[0].strip() else "1"
    if chance.random() < 0.3:
        for row in rows:
            while len(row) > 1 and not row[-1]:
                row.pop()
    if chance.random() < 0.2:
        rows.insert(chance.randrange(len(rows)), [])
    quoting, ending = chance.choice([csv.QUOTE_MINIMAL] * 3 + [csv.QUOTE_ALL]), chance.choice(["\n", "\r\n"])
    csv.writer(file := io.StringIO(), quoting=quoting, lineterminator=ending).writerows([names, *rows])
    return file.getvalue()
