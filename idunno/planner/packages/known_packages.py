"""The packages behind well-known imports. Another import's name may be a stranger's on PyPI."""

from __future__ import annotations

from typing import Final

from idunno.models.requirements.lines import name_of

_SAME_NAME: Final = """aiofiles boto3 catboost category_encoders cloudpickle dill fastapi feature_engine flasgger flask
flask_cors flask_login flask_restful flask_restx flask_sqlalchemy flask_wtf gevent httpx jinja2 joblib keras lightgbm
loguru marshmallow matplotlib mlflow nltk numpy onnxruntime openpyxl pandas plotly polars prometheus_client pyarrow
pydantic pydantic_settings pymongo redis requests scipy seaborn shap spacy sqlalchemy starlette statsmodels tensorflow
torch torchvision tqdm transformers uvicorn waitress werkzeug wtforms xgboost"""
IMPORTS: Final = {module: name_of(module) for module in _SAME_NAME.split()} | {
    "PIL": "pillow",
    "bs4": "beautifulsoup4",
    "cv2": "opencv-python-headless",
    "dotenv": "python-dotenv",
    "imblearn": "imbalanced-learn",
    "psycopg2": "psycopg2-binary",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "yaml": "pyyaml",
    "pydantic/EmailStr": "email-validator",
    **dict.fromkeys(("fastapi/File", "fastapi/Form", "fastapi/UploadFile"), "python-multipart"),
    **dict.fromkeys(("fastapi/templating", "starlette/templating"), "jinja2"),
}
"""By module or name, with slashes for dots."""
NAMES: Final = frozenset(IMPORTS.values())
PICKLED: Final = ("catboost", "category_encoders", "imblearn", "lightgbm", "pandas", "sklearn", "xgboost")
"""The modules that are looked for in pickles."""
OUTDATED: Final = {
    "flask/Markup": "flask<3",
    "flask/escape": "flask<3",
    "pydantic/BaseSettings": "pydantic<2",
    "fastapi/templating": "starlette<1",  # most apps call TemplateResponse(name, context)
    "starlette/templating": "starlette<1",
}
"""Imports that tell of code for earlier releases."""
TENSORFLOWS: Final = {
    r"keras==(2\.\d+)": r"tensorflow==\1.0",
    r"numpy==1\.(1?\d|2[0-3])\b": "tensorflow==2.12.1",
    r"numpy==1\.2[45]\b": "tensorflow==2.15.1",
}
"""The release to add beside an old pin. pip would download 500 MB for each one that it tries."""
PLATFORMS: Final = {
    **dict.fromkeys(("pywin32", "pypiwin32", "pywinpty", "windows-curses", "twisted-iocpsupport"), "win32"),
    "tensorflow-intel": "win32",
    **dict.fromkeys(("appscript", "tensorflow-macos", "tensorflow-metal"), "darwin"),
}
"""What has no wheel for Linux, and no marker in the output of `pip freeze`."""
