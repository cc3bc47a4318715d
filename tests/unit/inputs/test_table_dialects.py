# The ways in which people save small tables. Each gives the same answers as the clean file, or is
# refused with its cause.
from __future__ import annotations

import csv
import gzip
import io
import json
import random
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.feather
import pyarrow.parquet as pq
import pytest

from idunno.models.signature import Signature, TensorSpec
from tests.support.samples.workbooks import ods, xlsx
from tests.support.tables import (
    FOUR,
    NAMED,
    NAMES,
    ONE,
    TEXT,
    TITANIC,
    TOKENS,
    WHOLE,
    given,
    outcome,
    port,
    signature,
)
from tests.support.worker import npy

HOURS = signature(port((None, 1), columns=("hours",)))
AGE = signature(port((None, 1), columns=("age",)))
THREE = signature(port((None, 3), columns=("a", "b", "c")))
LETTERS = signature(port((None, 4), columns=("a", "b", "c", "d")))
JOBS = signature(port((None, 1), "text", "job"), port((None, 1), "text", "city"))
RANGE = signature(port((None, 2), columns=("temp (min)", "temp (max)")))
PHOTOS = signature(TensorSpec("x", "float32", (None, 3, 224, 224), batch_axis=0, meaning="picture"))
WIDE = signature(port((None, 2)))
IDS_ONLY = signature(port((None, None), "int64", "input_ids"))
SEQUENCES = signature(port((None, None, 5)))
ROWS = [[5.1, 3.5, 1.4, 0.2], [4.9, 3.0, 1.5, 0.25], [7.0, 3.25, 4.7, 1.4]]
GAP = [[5.1, None, 1.4, 0.2], [4.9, 3.0, 1.5, 0.25], [7.0, 3.25, 4.7, None]]
COUNTS = [[5, 0], [12, 3], [7, 1234567890123456789]]
TEXTS = ["Great film, loved it", 'She said "no"', "007"]
PEOPLE = [[[22.0], [7.25], ["male"], ["S"], ["3"]], [[38.0], [71.28], ["female"], ["C"], ["1"]]]
GAPS_FIRST = [[[None], [None], ["male"], ["S"], ["x"]], [[1], [2], ["male"], ["S"], ["x"]]]

FRAME = pd.DataFrame(ROWS, columns=list(NAMES))
BARE = pd.DataFrame(ROWS)
GAPS = pd.DataFrame(GAP, columns=list(NAMES))
SHUFFLED = FRAME.set_axis([77, 3, 12])
REVIEWS = pd.DataFrame({"review": TEXTS})
IDS = FRAME.assign(species="setosa")
IDS.insert(0, "Id", [1, 2, 3])
INTEGERS = pd.DataFrame(COUNTS, columns=["clicks", "views"])

HEAD = b"sepal_length,sepal_width,petal_length,petal_width\n"
BODY = b"5.1,3.5,1.4,0.2\n4.9,3.0,1.5,0.25\n7.0,3.25,4.7,1.4\n"
GERMAN = b"5,1;3,5;1,4;0,2\r\n4,9;3;1,5;0,25\r\n7;3,25;4,7;1,4\r\n"


def written(save: Callable[..., Any], *args: Any, **options: Any) -> bytes:
    """What `save` writes into a file."""
    out = io.BytesIO()
    save(out, *args, **options)
    return out.getvalue()


def by_csv(rows: list[list[Any]], **options: Any) -> bytes:
    out = io.StringIO()
    csv.writer(out, **options).writerows(rows)
    return out.getvalue().encode()


def zipped(name: str, content: bytes) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        archive.writestr(name, content)
    return out.getvalue()


def lines(*values: Any) -> bytes:
    return "".join(json.dumps(value) + "\n" for value in values).encode()


def stream(out: Any, table: Any) -> None:
    with pa.ipc.new_stream(out, table.schema) as writer:
        writer.write_table(table)


array = np.array(ROWS)
named = np.array([tuple(row) for row in ROWS], dtype=[(name, "f8") for name in NAMES])
lists = dict(zip(NAMES, map(list, zip(*ROWS, strict=True)), strict=True))
table = pa.Table.from_pandas(FRAME)

WAYS: list[tuple[str, bytes, Signature, Any]] = [
    # pandas
    ("to_csv(index=False)", FRAME.to_csv(index=False).encode(), FOUR, ROWS),
    ("to_csv()", FRAME.to_csv().encode(), FOUR, ROWS),
    ("to_csv() of a sample", SHUFFLED.to_csv().encode(), FOUR, ROWS),
    ("to_csv() for a model with names", FRAME.to_csv().encode(), NAMED, ROWS),
    ("to_csv(header=False, index=False)", FRAME.to_csv(index=False, header=False).encode(), FOUR, ROWS),
    ("to_csv(header=False)", FRAME.to_csv(header=False).encode(), FOUR, "5 columns without names, the model expects 4"),
    ("to_csv(index=False) of an array", BARE.to_csv(index=False).encode(), FOUR, ROWS),
    ("to_csv() of an array", BARE.to_csv().encode(), FOUR, ROWS),
    ("to_csv() read and written again", pd.read_csv(io.StringIO(FRAME.to_csv())).to_csv().encode(), FOUR, ROWS),
    ("to_csv(sep=';', decimal=',')", FRAME.to_csv(index=False, sep=";", decimal=",").encode(), FOUR, ROWS),
    ("to_csv(sep='\\t')", FRAME.to_csv(index=False, sep="\t").encode(), FOUR, ROWS),
    ("to_csv(sep='|')", FRAME.to_csv(index=False, sep="|").encode(), FOUR, ROWS),
    ("to_csv(sep=' ')", FRAME.to_csv(index=False, sep=" ").encode(), FOUR, ROWS),
    ("to_csv(decimal=',')", FRAME.to_csv(index=False, decimal=",").encode(), FOUR, ROWS),
    ("to_csv(quoting=QUOTE_ALL)", FRAME.to_csv(index=False, quoting=csv.QUOTE_ALL).encode(), FOUR, ROWS),
    ("to_csv(encoding='utf-8-sig')", FRAME.to_csv(index=False).encode("utf-8-sig"), NAMED, ROWS),
    ("to_csv(encoding='utf-16')", FRAME.to_csv(index=False).encode("utf-16"), FOUR, ROWS),
    ("to_csv(encoding='utf-16-le')", FRAME.to_csv(index=False).encode("utf-16-le"), FOUR, ROWS),
    ("to_csv(compression='gzip')", gzip.compress(FRAME.to_csv(index=False).encode()), FOUR, ROWS),
    ("to_csv('x.csv.zip')", zipped("x.csv", FRAME.to_csv(index=False).encode()), FOUR, ROWS),
    ("to_csv(float_format='%.3e')", FRAME.to_csv(index=False, float_format="%.3e").encode(), FOUR, ROWS),
    ("to_csv() with gaps", GAPS.to_csv(index=False).encode(), FOUR, GAP),
    ("to_csv(na_rep='NA')", GAPS.to_csv(index=False, na_rep="NA").encode(), FOUR, GAP),
    (
        "to_csv(na_rep='-')",
        GAPS.to_csv(index=False, na_rep="-").encode(),
        FOUR,
        ["holds the text '-'", GAP[1], "holds the text '-'"],
    ),
    ("to_csv() with id and label", IDS.to_csv(index=False).encode(), FOUR, "6 columns (Id, sepal_length"),
    ("to_csv() with id and label, names", IDS.to_csv(index=False).encode(), NAMED, ROWS),
    (
        "to_csv() of other columns",
        FRAME.rename(columns={"petal_width": "w"}).to_csv(index=False).encode(),
        NAMED,
        "no column petal_width",
    ),
    ("to_csv() in another order", FRAME[list(NAMES[::-1])].to_csv(index=False).encode(), NAMED, ROWS),
    ("to_csv() of one column of text", REVIEWS.to_csv(index=False).encode(), TEXT, TEXTS),
    ("to_csv() of text with its index", REVIEWS.to_csv().encode(), TEXT, TEXTS),
    ("Series.to_csv() of text", REVIEWS["review"].rename(None).to_csv(index=False).encode(), TEXT, TEXTS),
    (
        "to_csv(escapechar, doublequote=False)",
        REVIEWS.to_csv(index=False, escapechar="\\", doublequote=False).encode(),
        TEXT,
        TEXTS,
    ),
    ("to_csv() of integers", INTEGERS.to_csv(index=False).encode(), WHOLE, COUNTS),
    ("to_csv() of integers by place", INTEGERS.to_csv(index=False, header=False).encode(), WHOLE, COUNTS),
    (
        "to_csv() of integers of an array",
        pd.DataFrame(COUNTS).to_csv(index=False).encode(),
        WHOLE,
        "may be a row or the names",
    ),
    ("to_json()", FRAME.to_json().encode(), NAMED, ROWS),
    ("to_json() of an array", BARE.to_json().encode(), FOUR, ROWS),
    ("to_json(orient='records')", FRAME.to_json(orient="records").encode(), NAMED, ROWS),
    ("to_json(orient='records', lines=True)", FRAME.to_json(orient="records", lines=True).encode(), NAMED, ROWS),
    ("to_json(orient='split')", FRAME.to_json(orient="split").encode(), FOUR, ROWS),
    ("to_json(orient='index')", FRAME.to_json(orient="index").encode(), FOUR, "columns = ["),
    ("to_json(orient='index') with names", FRAME.to_json(orient="index").encode(), NAMED, ROWS),
    ("to_json(orient='values')", FRAME.to_json(orient="values").encode(), FOUR, ROWS),
    ("to_json(orient='table')", FRAME.to_json(orient="table").encode(), NAMED, ROWS),
    ("to_json(orient='table') by place", FRAME.to_json(orient="table").encode(), FOUR, "columns = ["),
    ("to_json() with gaps", GAPS.to_json(orient="records").encode(), NAMED, GAP),
    ("to_json() of text", REVIEWS.to_json().encode(), TEXT, TEXTS),
    ("to_dict('list')", json.dumps(lists).encode(), NAMED, ROWS),
    ("to_parquet()", written(lambda out: pq.write_table(table, out)), FOUR, ROWS),
    ("to_parquet() of a sample", written(lambda out: pq.write_table(pa.Table.from_pandas(SHUFFLED), out)), FOUR, ROWS),
    ("to_parquet() with gaps", written(lambda out: pq.write_table(pa.Table.from_pandas(GAPS), out)), FOUR, GAP),
    (
        "to_parquet() of integers",
        written(lambda out: pq.write_table(pa.Table.from_pandas(INTEGERS), out)),
        WHOLE,
        COUNTS,
    ),
    ("to_feather()", written(lambda out: pa.feather.write_feather(table, out)), FOUR, ROWS),
    ("to_feather(chunksize=2)", written(lambda out: pa.feather.write_feather(table, out, chunksize=2)), FOUR, ROWS),
    ("typed in Japan", "５．１,３．５,－１．４,０．２\n".encode(), FOUR, [[5.1, 3.5, -1.4, 0.2]]),
    *(
        (f"a first column {name}", f"{name},b,c,d\n5.1,3.5,1.4,0.2\n".encode(), FOUR, ROWS[:1])
        for name in ("BMI", "PK", "PAR1", "RIFF", "GIF8", "BZh", "FEA1", "shelftype")
    ),
    ("mustard where tar has ustar", b"text\n" + b"a" * 250 + b" mustard on it\n", TEXT, ["a" * 250 + " mustard on it"]),
    (
        "objects without their gaps",
        b'{"b": 2, "c": 3, "d": 4}\n{"a": 5, "b": 6, "c": 7, "d": 8}\n',
        LETTERS,
        [[None, 2, 3, 4], [5, 6, 7, 8]],
    ),
    ("to_json() of a column", FRAME[NAMES[0]].to_json().encode(), ONE, [[5.1], [4.9], [7.0]]),
    ("JSON with a comma at its end", b'["good",\n"bad",\n]', TEXT, "is not valid JSON"),
    ("print() of a list of dicts", b"[{'a': 5.1, 'b': 3.5, 'c': 1.4, 'd': 0.2}]", FOUR, "is not valid JSON"),
    ("print() of an array", b"[[5.1 3.5 1.4 0.2]\n [4.9 3.  1.5 0.25]]", FOUR, "is not valid JSON"),
    ("JSON below a comment", b'// exported today\n{"text": "good"}\n', TEXT, "begins with a comment"),
    ("copied from Markdown", b"```json\n[5.1, 3.5, 1.4, 0.2]\n```\n", FOUR, "begins with ```"),
    ("a text with a footnote", b"[1] See the note\nIt is good\n", TEXT, ["[1] See the note", "It is good"]),
    ("save_to_disk() of datasets", written(stream, table), FOUR, ROWS),
    ("to_feather(version=1)", b"FEA1" + bytes(64), FOUR, "Feather version 1"),
    ("to_excel()", xlsx([[None, *NAMES], *([at, *row] for at, row in enumerate(ROWS))]), FOUR, ROWS),
    ("to_excel(index=False)", xlsx([list(NAMES), *ROWS]), FOUR, ROWS),
    ("to_string()", FRAME.to_string().encode(), FOUR, ROWS),
    ("to_markdown()", b"| a | b | c | d |\n|---|---|---|---|\n| 5.1 | 3.5 | 1.4 | 0.2 |\n", FOUR, ROWS[:1]),
    ("to_pickle()", b"\x80\x05\x95" + bytes(40), FOUR, "neither text"),
    ("Schema Registry's JSON", b'\0\0\0\0\x07{"text": "good"}', TEXT, "Schema Registry's framing"),
    ("Schema Registry's Avro", b"\0\0\x01\x86\xa1\x08good", FOUR, "schema id 100001"),
    (
        "to_csv() with two rows of names",
        b"Price,Close,High\nTicker,AAPL,AAPL\nDate,,\n2024-01-02,4,3\n2024-01-03,5,4\n",
        signature(port((None, 2), columns=("High", "Close"))),
        [[3, 4], [4, 5]],
    ),
    ("to_csv(index=False) of an array, one row", BARE[:1].to_csv(index=False).encode(), FOUR, ROWS[:1]),
    (
        "to_csv(index=False) of a spectrum",
        b"400,402,404,406,408\n.1,.2,.3,.4,.5\n",
        signature(port((None, 5))),
        [[0.1, 0.2, 0.3, 0.4, 0.5]],
    ),
    (
        "to_csv(index=False) of one column of an array",
        BARE[[0]].to_csv(index=False).encode(),
        ONE,
        "may be a row or the names",
    ),
    (
        "Excel, whole numbers without decimals",
        b"3,7\n3.5,7.2\n4,8\n",
        signature(port((None, 2))),
        [[3, 7], [3.5, 7.2], [4, 8]],
    ),
    ("Excel, a first row that begins with a gap", b",1,2,3\n5.1,3.5,1.4,0.2\n", FOUR, [[None, 1, 2, 3], ROWS[0]]),
    ("Excel with a title that has a year", b"Iris,2024,,\n" + HEAD + BODY, NAMED, ROWS),
    # numpy
    ("savetxt()", written(np.savetxt, array), FOUR, ROWS),
    ("savetxt(delimiter=',')", written(np.savetxt, array, delimiter=","), FOUR, ROWS),
    ("savetxt(header=...)", written(np.savetxt, array, delimiter=",", header=",".join(NAMES)), FOUR, ROWS),
    (
        "savetxt(header=...), other order",
        written(np.savetxt, array[:, ::-1], delimiter=",", header=",".join(NAMES[::-1])),
        NAMED,
        ROWS,
    ),
    ("savetxt(header=...) with blanks", written(np.savetxt, array[:, ::-1], header=" ".join(NAMES[::-1])), NAMED, ROWS),
    (
        "savetxt(header=...) of two lines",
        written(np.savetxt, array, header=f"Measured in Kiel\n{' '.join(NAMES)}"),
        FOUR,
        ROWS,
    ),
    (
        "savetxt(fmt='%d')",
        written(np.savetxt, np.arange(8).reshape(4, 2), fmt="%d", delimiter=","),
        WHOLE,
        np.arange(8).reshape(4, 2).tolist(),
    ),
    ("savetxt(fmt='%10.5f')", written(np.savetxt, array, fmt="%10.5f"), FOUR, ROWS),
    ("savetxt() of integers", written(np.savetxt, np.array([[5, 0], [12, 3]])), WHOLE, [[5, 0], [12, 3]]),
    ("tofile(sep=' ')", b"5.1 3.5 1.4 0.2 4.9 3.0 1.5 0.25", FOUR, "8 columns without names, the model expects 4"),
    ("save()", npy(array), FOUR, ROWS),
    ("save() of one row", npy(array[0]), FOUR, ROWS[:1]),
    ("save() of float16", npy(np.array([[1, 2, 3, 4]], np.float16)), FOUR, [[1, 2, 3, 4]]),
    ("save() of one column", npy(array[:, 0]), ONE, [[5.1], [4.9], [7.0]]),
    ("save() of records", npy(named), NAMED, ROWS),
    ("save() of records by place", npy(named), FOUR, ROWS),
    ("save() of to_numpy() with text", npy(IDS.to_numpy()), FOUR, "Python objects: save numbers (astype(float))"),
    ("save() of the transposed table", npy(array.T), FOUR, ["has shape [3]"] * 4),
    ("save() of text", npy(np.array(TEXTS)), TEXT, TEXTS),
    ("save() of dates", npy(np.array(["2024-01-01"], "M8[D]")), ONE, "only numbers and text"),
    ("savez()", written(np.savez, array), FOUR, ROWS),
    ("savez(x=...)", written(np.savez, x=array, y=np.zeros(3)), FOUR, ROWS),
    (
        "savez(X_test=..., y_test=...)",
        written(np.savez, X_test=array, y_test=np.zeros(3)),
        FOUR,
        "the arrays X_test, y_test, the model's inputs are x",
    ),
    ("savez_compressed()", written(np.savez_compressed, array), FOUR, ROWS),
    (
        "savez() of tokens",
        written(np.savez, input_ids=np.ones((2, 3), int), attention_mask=np.ones((2, 3), int)),
        TOKENS,
        [[[1, 1, 1]] * 2] * 2,
    ),
    # Python's csv
    ("csv.writer", by_csv([list(NAMES), *ROWS]), FOUR, ROWS),
    ("csv.writer, QUOTE_NONNUMERIC", by_csv([list(NAMES), *ROWS], quoting=csv.QUOTE_NONNUMERIC), FOUR, ROWS),
    ("csv.writer, excel-tab", by_csv([list(NAMES), *ROWS], dialect="excel-tab"), FOUR, ROWS),
    (
        'csv.writer, quotechar="\'"',
        by_csv([list(NAMES), *ROWS], quotechar="'", quoting=csv.QUOTE_ALL),
        FOUR,
        ["holds the text \"'"] * 3,
    ),
    ("csv.writer in text mode on Windows", b"\r\r\n".join(BODY.split(b"\n")), FOUR, ROWS),
    ("csv.writer of a list of texts", by_csv([["text"], *([text] for text in TEXTS)]), TEXT, TEXTS),
    ("','.join(map(str, row))", BODY, FOUR, ROWS),
    ("', '.join(map(str, row))", BODY.replace(b",", b", "), FOUR, ROWS),
    ("print(row)", "".join(f"{row}\n" for row in ROWS).encode(), FOUR, ROWS),
    (
        "'\\n'.join(texts)",
        "\n".join(["Great film, loved it", "Bad film, hated it"]).encode(),
        TEXT,
        ["Great film, loved it", "Bad film, hated it"],
    ),
    ("a text with a line in it", by_csv([["text"], ["one\ntwo"], [""], ["three"]]), TEXT, ["one\ntwo", "", "three"]),
    # R
    (
        "write.csv()",
        b'"","sepal_length","sepal_width","petal_length","petal_width"\n'
        + b"".join(b'"%d",%s\n' % (at, row) for at, row in enumerate(BODY.split(), 1)),
        FOUR,
        ROWS,
    ),
    ("write.csv(row.names=FALSE)", b'"Sepal.Length","Sepal.Width","Petal.Length","Petal.Width"\n' + BODY, NAMED, ROWS),
    ("write.csv2()", b'"";"a";"b";"c";"d"\n"1";5,1;3,5;1,4;0,2\n"2";4,9;3;1,5;0,25\n"3";7;3,25;4,7;1,4\n', FOUR, ROWS),
    ("write.table()", b'"a" "b" "c" "d"\n"1" 5.1 3.5 1.4 0.2\n"2" 4.9 3 1.5 0.25\n"3" 7 3.25 4.7 1.4\n', FOUR, ROWS),
    (
        "write.table(quote=FALSE) with names",
        b"sepal_length sepal_width petal_length petal_width\n1 5.1 3.5 1.4 0.2\n2 4.9 3 1.5 0.25\n3 7 3.25 4.7 1.4\n",
        NAMED,
        ROWS,
    ),
    ("write.csv() with gaps", b'"a","b","c","d"\n5.1,NA,1.4,0.2\n4.9,3,1.5,0.25\n7,3.25,4.7,NA\n', FOUR, GAP),
    # spreadsheets
    ("Excel, CSV UTF-8", b"\xef\xbb\xbf" + (HEAD + BODY).replace(b"\n", b"\r\n"), NAMED, ROWS),
    ("Excel, CSV for Macintosh", (HEAD + BODY).replace(b"\n", b"\r"), FOUR, ROWS),
    ("Excel, Unicode text", b"\xff\xfe" + (HEAD + BODY).decode().replace(",", "\t").encode("utf-16-le"), FOUR, ROWS),
    ("Excel in German", HEAD.replace(b",", b";") + GERMAN, FOUR, ROWS),
    ("Excel in German, without a header", GERMAN, FOUR, ROWS),
    ("Excel in German, with sep=;", b"sep=;\r\n" + HEAD.replace(b",", b";") + GERMAN, FOUR, ROWS),
    ("Excel in German, with umlauts", "Länge;Breite;Höhe;Gewicht\n".encode("cp1252") + GERMAN, FOUR, ROWS),
    (
        "Excel in German, names with umlauts",
        "Größe;Maß\n1,5;2\n".encode("cp1252"),
        signature(port((None, 2), columns=("Größe", "Maß"))),
        [[1.5, 2.0]],
    ),
    ("Excel in German, text with umlauts", "text\nGrüße aus Köln\nok\n".encode("cp1252"), TEXT, ["is not UTF-8", "ok"]),
    (
        "Excel in German, thousands",
        b"a;b\n1.234,5;2\n7;1.234\n",
        signature(port((None, 2))),
        [[1234.5, 2.0], [7.0, 1234.0]],
    ),
    (
        "Excel with thousands",
        b'a,b\n"1,234.5",2\n7,"1,234"\n',
        signature(port((None, 2))),
        [[1234.5, 2.0], [7.0, 1234.0]],
    ),
    ("Excel with whole thousands and decimals", b'a,b\n"1,234",2.5\n7,3\n', WIDE, [[1234, 2.5], [7, 3]]),
    ("Excel in India", b'a,b\n"12,34,567.50",2\n"1,234",3\n', WIDE, [[1234567.5, 2], [1234, 3]]),
    ("Excel in German, whole millions", b"a;b\n1.000.000;2\n1.500;3\n", WIDE, [[1000000, 2], [1500, 3]]),
    (
        "a first row with a wrong quotation mark",
        b'job,city\n"12" cook",Rom\nsmith,Ulm\n',
        JOBS,
        ["is not a valid record", [["smith"], ["Ulm"]]],
    ),
    (
        "two texts with a blank in each row",
        b"job,city\na cook,Rom\nsmith,in Ulm\n",
        JOBS,
        [[["a cook"], ["Rom"]], [["smith"], ["in Ulm"]]],
    ),
    (
        "Excel with whole thousands",
        b'a,b\n"1,234",2\n7,3\n',
        signature(port((None, 2))),
        "1,234 may be a decimal comma",
    ),
    ("Excel with a title", b"Iris 2024,,,\n,,,\n" + HEAD + BODY, FOUR, ROWS),
    ("Excel with units", HEAD + b"(cm),(cm),(cm),(cm)\n" + BODY, FOUR, ROWS),
    ("Excel with units of some columns", HEAD + "cm,,–,mm\n".encode() + BODY, FOUR, ROWS),
    ("a first row of unknown numbers", HEAD + b"n.a.,n.a.,n.a.,n.a.\n" + BODY, FOUR, ["holds the text 'n.a.'", *ROWS]),
    (
        "texts below names that the model has not",
        b"town,work\nRom,cook\nUlm,smith\n",
        JOBS,
        "may be a row or the names",
    ),
    ("a first row of gaps and a word", HEAD + b"unknown,,,\n" + BODY, FOUR, ["holds the text 'unknown'", *ROWS]),
    ("a first row of gaps and texts", b"age,fare,sex,embarked,pclass\n,,male,S,x\n1,2,male,S,x\n", TITANIC, GAPS_FIRST),
    (
        "Excel in French",
        "a;b\n4\u202f000,5;\u22121,5\n1\u00a0234\u00a0567;2\n".encode(),
        WIDE,
        [[4000.5, -1.5], [1234567, 2]],
    ),
    ("Excel in Swiss", b"a;b\n4'000.5;2\n1'234'567;2\n", WIDE, [[4000.5, 2], [1234567, 2]]),
    ("Excel with a title, a date and an empty row", b"Iris,,,\nDate:,2024-01-05,,\n,,,\n" + HEAD + BODY, FOUR, ROWS),
    ("years above counts", b"2019,2020,2021\n15,17,9\n21,3,4\n", signature(port((None, 3))), [[15, 17, 9], [21, 3, 4]]),
    ("two years above counts", b"2019,2020\n15,17\n21,3\n", WIDE, "may be a row or the names of the columns"),
    (
        "years above years",
        b"2019,2020,2021\n2015,17,9\n",
        signature(port((None, 3))),
        [[2019, 2020, 2021], [2015, 17, 9]],
    ),
    (
        "Excel with a title above texts",
        b"Customers 2024,\ncity,job\nRom,cook\n",
        JOBS,
        [[["cook"], ["Rom"]]],
    ),
    (
        "Excel with a title above texts and numbers",
        b"Table 1,,,,\npclass,embarked,sex,fare,age\n3,S,male,7.25,22\n1,C,female,71.28,38\n",
        signature(*TITANIC.inputs[::-1]),
        [row[::-1] for row in PEOPLE],
    ),
    ("Excel with separators at the end", HEAD.replace(b"\n", b",,\n") + BODY.replace(b"\n", b",,\n"), FOUR, ROWS),
    ("Excel with empty rows at the end", HEAD + BODY + b",,,\n,,,\n", FOUR, ROWS),
    ("Excel with #N/A", HEAD + b"5.1,#N/A,1.4,0.2\n4.9,3.0,1.5,0.25\n7.0,3.25,4.7,#N/A\n", FOUR, GAP),
    (
        "Excel with per cent",
        b"a,b\n12%,3\n5%,4\n",
        signature(port((None, 2))),
        ["holds the text '12%'", "holds the text '5%'"],
    ),
    ("Excel workbook", xlsx([["Iris"], [], list(NAMES), *ROWS]), NAMED, ROWS),
    ("Excel workbook with notes", xlsx([list(NAMES), *ROWS], [["Measured by", "Ann"]]), FOUR, ROWS),
    (
        "Excel workbook with two tables",
        xlsx([list(NAMES), *ROWS], [list(NAMES), *ROWS]),
        FOUR,
        "each of the sheets Sheet1, Sheet2",
    ),
    ("Excel workbook with a hidden table", xlsx([list(NAMES), *ROWS], [list(NAMES), *ROWS], hidden=1), FOUR, ROWS),
    (
        "Excel workbook with gaps",
        xlsx([list(NAMES), [5.1, None, 1.4, 0.2], [4.9, 3, 1.5, 0.25], [7, 3.25, 4.7, "#N/A"]]),
        FOUR,
        GAP,
    ),
    (
        "Excel workbook of people",
        xlsx([["age", "fare", "sex", "embarked", "pclass"], [22, 7.25, "male", "S", 3], [38, 71.28, "female", "C", 1]]),
        TITANIC,
        PEOPLE,
    ),
    ("LibreOffice workbook", ods([list(NAMES), *ROWS]), FOUR, ROWS),
    ("LibreOffice, all text quoted", by_csv([list(NAMES), *ROWS], quoting=csv.QUOTE_ALL), NAMED, ROWS),
    ("Google Sheets, CSV", (HEAD + BODY).replace(b"\n", b"\r\n")[:-2], FOUR, ROWS),
    ("Google Sheets, TSV", (HEAD + BODY).replace(b",", b"\t").replace(b"\n", b"\r\n"), FOUR, ROWS),
    ("Numbers, semicolons", HEAD.replace(b",", b";") + BODY.replace(b",", b";"), FOUR, ROWS),
    # Kaggle and friends
    (
        "Kaggle's test.csv",
        b'PassengerId,Pclass,Name,Sex,Age,Fare,Embarked\n892,3,"Kelly, Mr. James",male,22,7.25,S\n'
        b'893,1,"Wilkes, Mrs.",female,38,71.28,C\n',
        TITANIC,
        PEOPLE,
    ),
    (
        "Kaggle's tweets",
        b'id,keyword,location,text\n1,,,"Great film, loved it"\n2,fire,"NY, US","She said ""no"""\n3,,,007\n',
        TEXT,
        TEXTS,
    ),
    (
        "sentiment140",
        b'"0","1467","Mon","NO_QUERY","me","Great film"\n"4","1468","Tue","NO_QUERY","you","ok, then"\n',
        TEXT,
        "name that column text",
    ),
    (
        "MNIST in CSV",
        b"label,1x1,1x2\n5,0,0\n0,0,255\n",
        signature(port((None, 2), "uint8")),
        "3 columns (label, 1x1, 1x2), the model expects 2",
    ),
    (
        "UCI's iris.data",
        b"5.1,3.5,1.4,0.2,Iris-setosa\n4.9,3.0,1.4,0.2,Iris-setosa\n\n",
        FOUR,
        "5 columns without names, the model expects 4",
    ),
    ("the SMS collection", b"ham\tGo until jurong point\nspam\tFree entry, now\n", TEXT, "name that column text"),
    # one column, or several
    ("two whole numbers for one by place", b"hours,score\n5,21\n2,47\n", ONE, "2 columns (hours, score), the model"),
    ("two whole numbers for one by name", b"hours,score\n5,21\n2,47\n", HOURS, [[5], [2]]),
    (
        "two whole numbers for an input that has a column's name",
        b"Hours,score\n5,21\n2,47\n",
        signature(port((None, 1), name="hours")),
        [[5], [2]],
    ),
    ("two whole numbers below a title", b"Report\nhours,score\n5,21\n2,47\n", ONE, "2 columns"),
    ("two whole numbers and three names", b"hours,score,x\n5,21\n2,47\n", ONE, [[None], [None]]),
    ("two quoted names", b'"hours","score"\n5,21\n2,47\n', ONE, "2 columns (hours, score), the model expects 1"),
    ("an index and whole numbers", b",age\n0,55\n1,31\n", ONE, [[55], [31]]),
    ("an index and whole numbers by name", b",age\n0,55\n1,31\n", AGE, [[55], [31]]),
    ("an id and whole numbers by name", b"id,age\n7,55\n9,31\n", AGE, [[55], [31]]),
    ("an id and whole numbers", b"id,age\n7,55\n9,31\n", ONE, "2 columns (id, age), the model expects 1"),
    ("a time and whole numbers", b"timestamp,age\n1700000000,55\n1700000001,31\n", AGE, [[55], [31]]),
    ("one column with decimal commas", b"age\n5,5\n3,25\n2,5\n2,75\n", AGE, [[5.5], [3.25], [2.5], [2.75]]),
    # points between thousands
    ("Excel in German, whole thousands", b"a;b;c\n1.500;2;3\n2.250;2;3\n", THREE, "1.500 may have a decimal point or"),
    ("Excel in German, whole thousands and decimals", b"a;b\n1.500;2,5\n", WIDE, [[1500, 2.5]]),
    ("semicolons and decimal points", b"a;b;c\n1.500;2;3\n2.25;2;3\n", THREE, [[1.5, 2, 3], [2.25, 2, 3]]),
    ("commas and three decimals", b"a,b,c\n1.500,2,3\n2.250,2,3\n", THREE, [[1.5, 2, 3], [2.25, 2, 3]]),
    (
        "Excel in German, late thousands",
        b"a;b;c\n" + b"1;2;3\n" * 1200 + b"1.500;2;3\n1.5;2;3\n",
        THREE,
        [[1, 2, 3]] * 1200 + ["holds '1.500', which may have", [1.5, 2, 3]],
    ),
    # quotation marks in texts
    (
        "lines with a quotation over several",
        b'It was good\n"Wow, said my son\nand my wife\nand all"\nI left early\n',
        TEXT,
        "one line or several",
    ),
    (
        "lines with a quotation in one",
        b'It was good\n"Wow", she said\n"So good."\nHe said "no"\n',
        TEXT,
        ["It was good", '"Wow", she said', '"So good."', 'He said "no"'],
    ),
    (
        "lines, and late a quotation over several",
        b"It was good\n" * 1200 + b'"Wow\nit is\ngood"\nlast one\n',
        TEXT,
        ["It was good"] * 1200 + ['"Wow', "it is", 'good"', "last one"],
    ),
    (
        "a column of texts with one of many lines",
        b'text\nIt was good\n"Wow, so\n' + b"far, far\n" * 1200 + b'away"\n',
        TEXT,
        ["It was good", "Wow, so\n" + "far, far\n" * 1200 + "away"],
    ),
    (
        "to_csv(header=False) of texts",
        REVIEWS.to_csv(index=False, header=False).encode(),
        TEXT,
        TEXTS,
    ),
    (
        "to_csv(header=False) of texts, and a late odd mark",
        b'"Great, loved it"\nBad one\n' * 600 + b'"Wow, so\n"Great, loved it"\n',
        TEXT,
        ["Great, loved it", "Bad one"] * 600 + ["is not a valid record", "Great, loved it"],
    ),
    (
        "texts in quotes, some of several lines",
        by_csv([["one\ntwo"], ["three"], ["four, five"]], quoting=csv.QUOTE_ALL),
        TEXT,
        ["one\ntwo", "three", "four, five"],
    ),
    (
        "a table with a late odd mark",
        b"a,b,c\n" + b'"1","2","3"\n' * 1200 + b'1,"2,3\n4,5,6\n7,"8",9\n',
        THREE,
        [[1, 2, 3]] * 1200 + ["is not a valid record", [4, 5, 6], [7, 8, 9]],
    ),
    (
        "a column of texts with a late odd mark",
        b'text\n"Great, loved it"\nBad one\n' + b'"Great, loved it"\n' * 1200 + b'"Wow, so\nfar\n"Great, it is"\n',
        TEXT,
        ["Great, loved it", "Bad one"] + ["Great, loved it"] * 1200 + ["is not a valid record", "far", "Great, it is"],
    ),
    (
        "lines, and late one that a table may have quoted",
        b"It was good\n" * 1200 + b'"Great, loved it"\n"Wow", she said\n',
        TEXT,
        ["It was good"] * 1200 + ["is in quotation marks", '"Wow", she said'],
    ),
    (
        "texts below comments",
        b'# Exported\n# by Ann\nid,text\n1,"Great, loved it"\n2,no\n',
        TEXT,
        ["Great, loved it", "no"],
    ),
    (
        "texts below a title",
        b'Customer reviews,\nid,text\n1,"Great, loved it"\n2,no\n',
        TEXT,
        ["Great, loved it", "no"],
    ),
    (
        "a workbook of texts below a title",
        xlsx([["March"], [], ["id", "text"], [1, "no"], [2, "yes"]]),
        TEXT,
        ["no", "yes"],
    ),
    (
        "Reddit's posts",
        b"id,num_comments,selftext\n1,5,Film of the year\n9,7,Boring\n",
        TEXT,
        ["Film of the year", "Boring"],
    ),
    ("texts that are numbers", b"kind,text\nham,5\nspam,7\n", TEXT, ["5", "7"]),
    ("texts beside their counts", b"comments,words\n5,Film of the year\n7,Boring\n", TEXT, "'comments' holds numbers"),
    (
        "texts of joined files",
        b"id,text\n1,yes\nid,text\n2,no\n",
        TEXT,
        ["yes", "repeats the header", "no"],
    ),
    # names
    ("a header that ends with a separator", b"c,b,a,\n1,2,3\n", THREE, [[3, 2, 1]]),
    ("a header with a name too many", b"c,b,a,d\n1,2,3\n4,5,6\n", THREE, [[3, 2, 1], [6, 5, 4]]),
    ("a name that differs, above text", b"jobs,city\ncook,Rom\n", JOBS, "no column job: it has jobs, city"),
    (
        "a name that differs, above one text",
        b"jobs\ncook\nsmith\n",
        signature(port((None, 1), "text", columns=("job",))),
        "name the column job",
    ),
    (
        "names with umlauts of two characters",
        "La\u0308nge,a\n1,2\n".encode(),
        signature(port((None, 2), columns=("a", "Länge"))),
        [[2, 1]],
    ),
    (
        "names with signs, as skl2onnx writes them",
        b"rate %,rate,1st\n1,2,3\n",
        signature(*(port((None, 1), name=name) for name in ("rate", "rate__", "_1st"))),
        [[[2], [1], [3]]],
    ),
    ("names with what is in brackets", b"Temp (max),Temp (min)\n9,1\n", RANGE, [[1, 9]]),
    ("names with R's points for brackets", b"temp..max.,temp..min.\n9,1\n", RANGE, [[1, 9]]),
    ("another name in brackets", b"temp (max),temp (avg)\n9,5\n", RANGE, "no column temp (min)"),
    ("one name for two in brackets", b"temp,rain\n9,5\n", RANGE, "no column temp (min), temp (max)"),
    (
        "two units for one name",
        b"age (days),age (years)\n900,2\n",
        AGE,
        "several columns that could be age",
    ),
    ("an index where a column lacks", b",a,b,c\n0,5,6,7\n1,8,9,7\n", FOUR, "the first column has no name"),
    ("an array's index where a column lacks", b",0,1,2\n0,5,6,7\n1,8,9,7\n", FOUR, "the first column has no name"),
    ("an index that R names not", b"a b c\n1 5 6 7\n2 8 9 7\n", FOUR, "the first column has no name"),
    (
        "JSON lines with a name in capitals",
        b'{"a": 1, "b": 2}\n{"A": 3, "b": 4}\n',
        signature(port((None, 2), columns=("a", "b"))),
        [[1, 2], [3, 4]],
    ),
    (
        "JSON lines with two spellings",
        b'{"a": 1, "A": 2}\n{"A": 3, "a": 4}\n',
        signature(port((None, 2), columns=("a", "A"))),
        [[1, 2], [4, 3]],
    ),
    # gaps
    ("an empty first row", b"a,b,c\n,,\n1,2,3\n,,\n4,5,6\n", THREE, [[None] * 3, [1, 2, 3], [None] * 3, [4, 5, 6]]),
    ("an empty first row without a header", b",,\n1,2,3\n4,5,6\n", THREE, [[None] * 3, [1, 2, 3], [4, 5, 6]]),
    (
        "a first text that ends as a name of texts does",
        b"Great content\nI liked it a lot\n",
        TEXT,
        "may be a string or the name",
    ),
    ("a first text of one usual word and a point", b"text.\nI liked it a lot\n", TEXT, "may be a string or the name"),
    ("an empty first line of texts", b"\nIt was good\n\nIt was bad\n", TEXT, ["", "It was good", "", "It was bad"]),
    (
        "JSON lines with another name",
        b'{"a": 1, "b": 2}\n{"aa": 3, "b": 4}\n{"b": 4}\n',
        signature(port((None, 2), columns=("a", "b"))),
        [[1, 2], "has the fields aa, b", [None, 4]],
    ),
    ("an empty line below the header", b"a,b,c\n\n1,2,3\n", THREE, [[1, 2, 3]]),
    # what does not fit
    (
        "lists in cells",
        b'id,embedding\n1,"[0.1, 0.2, 0.3, 0.4]"\n',
        FOUR,
        "2 columns (id, embedding), the model expects 4",
    ),
    (
        "a row too short and one too long",
        b"a,b,c,d\n1,2,3\n5,6,7,8\n1,2,3,4,5\n",
        FOUR,
        [[1, 2, 3, None], [5, 6, 7, 8], "has 5 cells"],
    ),
    ("a row of totals", b"a;b;c;d\n1;2;3;4\nTotal;2;3;4\n", FOUR, [[1, 2, 3, 4], "holds the text 'Total'"]),
    ("a gap among whole numbers", b"a,b\n1,\n2,3\n", WHOLE, ["holds an empty value", [2, 3]]),
    ("a header alone", HEAD, FOUR, "a header and no rows"),
    ("nothing", b"", FOUR, "no rows"),
    ("a JSON line that is truncated", b"[1, 2, 3, 4]\n[1, 2, 3\n", FOUR, [[1, 2, 3, 4], "is not valid JSON"]),
    ("JSON of other columns", b'[{"a": 1, "b": 2}]', FOUR, "2 columns (a, b)"),
    (
        "texts in brackets",
        b"[deleted] by its author\n[removed] twice\n",
        TEXT,
        ["[deleted] by its author", "[removed] twice"],
    ),
    ("sequences in a text table", b"1,2,3,4,5\n6,7,8,9,10\n", SEQUENCES, "use .jsonl"),
    (
        "tokens without their mask",
        b'{"input_ids": [1, 2]}\n{"input_ids": [3]}\n',
        TOKENS,
        "the model's inputs are input_ids, attention_mask",
    ),
    ("texts for a model of tokens", b'{"text": "hello"}\n', TOKENS, "give what the tokenizer returns"),
    ("labels for a model of pictures", b"file,label\na.jpg,cat\nb.jpg,dog\n", PHOTOS, "send the images"),
    ("paths for a model of pictures", b"path\na.jpg\nb.jpg\n", PHOTOS, "send the images"),
    (
        "paths for a model of pictures as JSON",
        b'["a.jpg", "b.jpg"]',
        PHOTOS,
        ["send the images, not their names"] * 2,
    ),
    ("a text for such a model", b"I love it\n", TOKENS, "tokenize the"),
    ("lines of text for such a model", b"I love it\nI hate it\n", TOKENS, "tokenize the"),
    ("lines of text for one of input_ids alone", b"I love it\nI hate it\n", IDS_ONLY, "tokenize the"),
    (
        "a column of text for input_ids alone",
        b"text\nI love it, too\nI hate it\n",
        IDS_ONLY,
        "tokenize the",
    ),
    ("texts in a table for such a model", b"text,stars\nhello,5\n", TOKENS, "give what the tokenizer returns"),
    (
        "a list beside an id",
        lines({"id": 1, "features": ROWS[0]}, {"id": 2, "features": ROWS[1]}),
        FOUR,
        "other fields beside them",
    ),
    ("a single word first", b"hello\nworld\n", TEXT, "may be a string or the name of the column"),
    ("quotes in texts without quoting", b'id\ttweet\n1\thello, you\n2\t"x\n', TEXT, ["hello, you", '"x']),
    ("one column with gaps", b"5.1\n4.9\n\n3.0\n\n", ONE, [[5.1], [4.9], [None], [3.0]]),
    ("save() of people as text", npy(np.array([["22", "7.25", "male", "S", "3"]])), TITANIC, PEOPLE[:1]),
    # JSON
    ("json.dumps(rows)", json.dumps(ROWS).encode(), FOUR, ROWS),
    ("json.dumps(row)", json.dumps(ROWS[0]).encode(), FOUR, ROWS[:1]),
    ("json.dumps(rows, indent=2)", json.dumps(ROWS, indent=2).encode(), FOUR, ROWS),
    ("json.dumps() with NaN", json.dumps([[float("nan"), 1, 2, 3]]).encode(), FOUR, [[None, 1, 2, 3]]),
    ("json.dumps() with numbers as text", b'[["5.1", "3.5", "1.4", "0.2"]]', FOUR, ROWS[:1]),
    ("json.dumps({'instances': rows})", json.dumps({"instances": ROWS}).encode(), FOUR, ROWS),
    ("json.dumps({'x': rows})", json.dumps({"x": ROWS}).encode(), FOUR, ROWS),
    ("json.dumps({'x': row})", json.dumps({"x": ROWS[0]}).encode(), FOUR, ROWS[:1]),
    ("json.dumps(texts)", json.dumps(TEXTS).encode(), TEXT, TEXTS),
    ("json.dumps(text)", json.dumps(TEXTS[0]).encode(), TEXT, TEXTS[:1]),
    ("json.dumps({'text': text}) a line", lines(*({"id": 5, "text": text} for text in TEXTS)), TEXT, TEXTS),
    ("json.dumps(row) a line", lines(*ROWS), FOUR, ROWS),
    (
        "json.dumps(tokenizer(text))",
        b'{"input_ids": [101, 102], "attention_mask": [1, 1]}',
        TOKENS,
        [[[101, 102], [1, 1]]],
    ),
    (
        "json.dumps(tokenizer(texts))",
        b'{"input_ids": [[101, 102], [7]], "attention_mask": [[1, 1], [1]]}',
        TOKENS,
        [[[101, 102], [1, 1]], [[7], [1]]],
    ),
    ("json.dump(lines) in Windows", b"\xef\xbb\xbf" + lines(*ROWS).replace(b"\n", b"\r\n"), FOUR, ROWS),
    (
        "json lines with a key that comes later",
        lines({"a": 1, "b": 2, "c": 3}, {"a": 4, "b": 5, "c": 6, "d": 7}),
        LETTERS,
        [[1, 2, 3, None], [4, 5, 6, 7]],
    ),
    ("jq .", "\n".join(json.dumps(row, indent=2) for row in ROWS).encode(), FOUR, ROWS),
    ("jq -c .[]", "\n".join(json.dumps(row, separators=(",", ":")) for row in ROWS).encode(), FOUR, ROWS),
    ("jq -r @csv", b"\n".join(BODY.split()), FOUR, ROWS),
    ("jq -r @tsv", BODY.replace(b",", b"\t"), FOUR, ROWS),
    ("jq -r .text", b"Great film, loved it\nI saw it twice\n", TEXT, ["Great film, loved it", "I saw it twice"]),
    (
        "curl of a page that is gone",
        b"<!DOCTYPE html>\n<html><head><title>404</title></head></html>\n",
        FOUR,
        "a web page",
    ),
    ("curl of an API's error", b'{"error": "not found"}', FOUR, "1 columns (error)"),
    ("curl --compressed", gzip.compress(json.dumps(ROWS).encode()), FOUR, ROWS),
    (
        "mysql > file.tsv",
        (HEAD + BODY).replace(b",", b"\t").replace(b"0.25", b"NULL"),
        FOUR,
        [ROWS[0], [4.9, 3.0, 1.5, None], ROWS[2]],
    ),
    ("psql --csv", HEAD + BODY, FOUR, ROWS),
    ("sqlite3 -header", HEAD.replace(b",", b"|") + BODY.replace(b",", b"|"), FOUR, ROWS),
]


@pytest.mark.parametrize(("content", "model", "expected"), [pytest.param(*way, id=name) for name, *way in WAYS])
@pytest.mark.sampled
def test_a_saved_table_is_read_right_or_refused_with_its_cause(
    tmp_path: Path, content: bytes, model: Signature, expected: Any
) -> None:
    found = outcome(tmp_path / "input", content, model)
    if isinstance(expected, str):
        assert isinstance(found, str), found
        assert "\n" not in found
        assert expected in found
        return
    assert len(found) == len(expected), found
    for row, right in zip(found, expected, strict=True):
        refused = isinstance(right, str) and right.startswith(("holds", "has", "is ", "send", "repeats"))
        assert (right in row) if refused else row == right


NOTES = [
    (b"a,b\n1,2,3\n4,5,6\n", WIDE, "the first column has no name in the header"),
    (b"5,21\n2,47\n", ONE, "one column with decimal commas"),
    (b"1.500\n2.250\n", ONE, "1.500 was read with a decimal point"),
    (b"Customer opinions\nI liked the film a lot, really\nIt was far too long for my children\n", TEXT, "'Customer op"),
    (b"x,y\ncook,Rom\n", signature(port((None, 2), "text")), "(x, y) was read as a row"),
]


@pytest.mark.parametrize(("content", "model", "said"), NOTES)
def test_the_user_hears_what_was_chosen(tmp_path: Path, content: bytes, model: Signature, said: str) -> None:
    rows, note = given(tmp_path / "input", content, model)
    assert len(rows) == content.count(b"\n") - content.startswith(b"a,b")
    assert said in note


@pytest.mark.slow
def test_damaged_files_are_read_or_refused(tmp_path: Path) -> None:
    chance = random.Random(7)
    for _ in range(400):
        _, content, model, _ = chance.choice(WAYS)
        damaged = bytearray(content or b"x")
        for _ in range(chance.randint(1, 4)):
            at = chance.randrange(len(damaged))
            damaged[at : at + chance.choice((0, 1, 1, 9))] = chance.choice(
                (b"\xff", b'"', b"\n", b"\0", b"1e999", b"[", b",")
            )
        assert outcome(tmp_path / "input", bytes(damaged), model), damaged
