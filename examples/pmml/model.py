import jpype
import pypmml

from idunno.runtimes.python import jvm

NUMBERS = ("double", "float", "integer")


def load(folder):
    jvm.start(f"{pypmml.__path__[0]}/jars/*")
    return jpype.JClass("org.pmml4s.model.Model").fromFile(str(folder / "model.pmml"))


def predict(model, batch: list[dict]):
    fields = {str(field.name()): str(field.dataType()) for field in model.inputFields()}
    java_map = jpype.JClass("java.util.HashMap")
    rows = [{name: checked(row[name], kind) for name, kind in fields.items()} for row in batch]
    return [model.predict(java_map(row)) for row in rows]


def checked(value, kind):
    if value is None or value == "":
        return None
    # PMML4S would take a string such as "3,5" for a missing number.
    return float(value) if kind in NUMBERS else value
