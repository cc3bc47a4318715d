# Earlier names of signature.py, which plug-ins import.
from idunno.models.signature import BYTES, JSON, TEXT
from idunno.models.signature import ImagePreprocessing as PictureRule
from idunno.models.signature import Signature as Contract
from idunno.models.signature import TensorSpec as Port

__all__ = ["BYTES", "JSON", "TEXT", "Contract", "PictureRule", "Port"]
