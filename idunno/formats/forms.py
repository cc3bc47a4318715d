# The output columns of a predictor or a dataset job. They are settled before the first partition,
# as a *form* (outputs.py), because readers need the same columns and types from every partition.
#
# Rule 1: an output that does not fit the form is an error. No value is cast, cut or dropped.
# Rule 2: as in `Prediction.to_pandas`, numbers are int64 or float64.
from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.formats import cells, outputs
from idunno.formats.outputs import Form, Vector
from idunno.formats.values import Values
from idunno.models.results import ESTIMATORS, OUTPUT
from idunno.models.signature import BY_CLASS, JSON, Signature, fits_labels

_HOLDS: Final = {
    "long": ("int", "long"),
    "unsigned": ("int", "long", "unsigned"),
    "float64": ("int", "float32", "float64"),
}
_SETTLED: Final = {"int": "long", "float32": "float64"}
_IN_WORDS: Final = {
    "int": "int64",
    "long": "int64",
    "unsigned": "uint64",
    "float32": "float64",
    "text": "string",
    "mixed": "several types",
}
_SEE: Final = "; see `idunno docs spark-dask-ray`"
_ALIASES: Final = {bool: "bool", int: "int64", float: "float64", str: "string"}


def declared(signature: Signature) -> Form:
    """The form by the signature. Raises InvalidArgument if it leaves anything open."""
    if signature.kind in ESTIMATORS and not signature.top_k and [one.type for one in signature.outputs] == [JSON]:
        return _of_estimator(signature.labels)
    forms: dict[str, Form] = {}
    for spec in signature.outputs:
        form = outputs.declared_form([spec])
        form = form[spec.name] if isinstance(form, dict) else form
        if None in spec.row_shape or spec.type.startswith(BY_CLASS):
            form = "null"  # only real outputs show whether these are one column or many
        elif signature.top_k and fits_labels(spec, len(signature.labels)):
            best = Vector({"label": "text", "score": "float64"}, min(signature.top_k, len(signature.labels)))
            form = best if len(spec.row_shape) == 1 else "null"
        # A graph's only output is not wrapped in an object.
        forms[OUTPUT if len(signature.outputs) == 1 and signature.kind == "onnx" else spec.name] = form
    advice = "give a few input rows as sample=, or the types as schema=" + _SEE
    return settled(forms, "the model's signature", advice)


def _of_estimator(classes: Sequence[str]) -> Form:
    """An estimator that rejects synthetic rows, as for their categories, has no declared outputs.
    These are the usual ones; for others, rule 1 asks for a sample."""
    if not classes:
        return {OUTPUT: "float64"}
    patterns = {"bool": "True|False", "long": r"0|-?[1-9]\d*", "float64": r"-?\d+\.\d+"}
    label = next((form for form, one in patterns.items() if all(re.fullmatch(one, name) for name in classes)), "text")
    return {"label": label, "probabilities": Vector("float64", len(classes))}


def of_sample(values: Values) -> Form:
    return settled(outputs.form_of(values), "the sample", "give other rows, or the types as schema=" + _SEE)


def fitting(form: Form | None, values: Values) -> Form:
    """`form` if it holds these outputs, and else their own."""
    found, _ = by_key(values)
    if form is not None and not misfit(form, found, ""):
        return form
    return _widened(found) if isinstance(found, dict) else {OUTPUT: found}


def _widened(form: Form) -> Form:
    if isinstance(form, Vector):
        return Vector(_widened(form.item), form.length)
    return {key: _widened(part) for key, part in form.items()} if isinstance(form, dict) else _SETTLED.get(form, form)


def of_schema(schema: Any) -> Form:
    return settled(_form_of_type(schema), "the schema", "give each output a type" + _SEE)


def _form_of_type(kind: Any) -> Form:
    if isinstance(kind, (pa.Schema, pa.StructType)):
        return {field.name: _form_of_type(field.type) for field in kind}
    if isinstance(kind, Mapping):
        return {str(name): _form_of_type(part) for name, part in kind.items()}
    try:
        kind = kind if isinstance(kind, pa.DataType) else pa.type_for_alias(_ALIASES.get(kind, kind))
    except (ValueError, TypeError, AttributeError):
        kind = repr(kind)
    else:
        if isinstance(kind, (pa.ListType, pa.LargeListType, pa.FixedSizeListType)):
            return Vector(_form_of_type(kind.value_type), getattr(kind, "list_size", None))
        tests = {"bool": pa.types.is_boolean, "unsigned": pa.types.is_uint64, "long": pa.types.is_integer}
        for form, test in (tests | {"float64": pa.types.is_floating, "text": cells.is_text}).items():
            if test(kind):
                return form
    raise InvalidArgument(
        f'{kind} is not a type of outputs: use "bool", "int64", "float64", "string", pyarrow.list_(TYPE) with or '
        "without a length, or a dict of these by name"
    )


def settled(form: Form, source: str, advice: str) -> Form:
    def settle(form: Form, name: str, in_list: bool) -> Form:
        if isinstance(form, Vector):  # within one column of lists, all lengths are free
            length = None if in_list else form.length or None
            return Vector(settle(form.item, name, length is None), length)
        if isinstance(form, dict) and form:
            return {key: settle(part, key, in_list) for key, part in form.items()}
        if isinstance(form, dict) or form == "null":
            raise InvalidArgument(
                f"{source} does not tell the type and size of {name!r}, and all partitions must have the same "
                f"columns: {advice}"
            )
        return _SETTLED.get(form, form)

    return settle(form if isinstance(form, dict) else {OUTPUT: form}, OUTPUT, False)


def by_key(values: Values) -> tuple[Form, Values]:
    found = outputs.form_of(values)
    return (found, values) if isinstance(found, dict) or found == "null" else ({OUTPUT: found}, {OUTPUT: values})


def misfit(form: Form, found: Form, name: str) -> str:
    if found in ("null", form) or form == "mixed":
        return ""
    if isinstance(form, dict) and isinstance(found, dict):
        if unknown := [key for key in found if key not in form]:
            return f"the model has returned {unknown[0]!r}, which is not among the outputs {', '.join(form)}"
        return next(filter(None, (misfit(form[key], part, repr(key)) for key, part in found.items())), "")
    if isinstance(form, Vector) and isinstance(found, Vector) and form.length in (None, found.length):
        return misfit(form.item, found.item, f"an item of {name}")
    if isinstance(form, str) and found in _HOLDS.get(form, (form,)):
        return ""
    return f"the model has returned {_in_words(found)} as {name}, not {_in_words(form)}"


def _in_words(form: Form) -> str:
    if isinstance(form, Vector):
        return "lists of any length" if form.length is None else f"lists of {form.length}"
    return "objects" if isinstance(form, dict) else _IN_WORDS.get(form, form)
