"""What old releases of common packages need, but do not say in their metadata.

Workers apply it to the sandbox, and the planner to the Dockerfiles that it writes."""

from __future__ import annotations

from typing import Final

BROKEN: Final = """cloudpickle<1.3 flask<1.0.3 flask-cors<3.0.8 flask-restful<0.3.8 joblib<0.14 patsy<0.5.3
pydantic<1.9.1 pyparsing<2.2.1 python-dateutil<2.7 pytz<2018.4 requests<2.19 starlette>0.13.2,<0.14.2 urllib3<1.23
werkzeug<0.15.5 pydantic<1.10.17;python_version>='3.12' setuptools<66.1;python_version>='3.12'
six<1.16;python_version>='3.12' urllib3<1.26.5;python_version>='3.12' bleach<3.2 py<1.11
werkzeug<2.3.5;python_version>='3.14' pydantic<1.10.25;python_version>='3.14'
"""
"""Releases whose wheel claims to be for any Python 3, but which fail on those that idunno runs."""

PARTLY_BROKEN: Final = "django<5.2;python_version>='3.14' flask<2.3.3;python_version>='3.14'"
"""Such releases fail only in some apps. So they get an older Python, unless the app asks for that
one."""

NEEDS: Final = {
    "catboost<1.2.8": "numpy<2",
    "fastapi<0.100": "pydantic<2",
    "flask<2": "jinja2<3.1 itsdangerous<2.1 werkzeug<2.1",
    "flask<2.2": "werkzeug<2.3",
    "flask<3": "werkzeug<3",
    "flask-login<0.6.3": "werkzeug<3 flask<3",
    "flask-restplus": "werkzeug<1 flask<2",
    "flask-sqlalchemy<3": "sqlalchemy<2 flask<3",
    "flask-wtf<1.2": "werkzeug<3 flask<3",
    "flasgger<0.9.7": "flask<2.3",
    "gensim<4.3.3": "numpy<2 scipy<1.13",
    "gradio<5.10": "huggingface-hub<1 pydantic<2.11 starlette<1",
    "gunicorn<21": "setuptools<81",
    "imbalanced-learn<0.11": "scikit-learn<1.3",
    "jinja2<3": "markupsafe<2.1",
    "matplotlib<3.8.4": "numpy<2",
    "onnxruntime<1.19": "numpy<2",
    "opencv-python<4.10.0.84": "numpy<2",
    "opencv-python-headless<4.10.0.84": "numpy<2",
    "pandas<1": "numpy<1.24",
    "pandas<2.2.2": "numpy<2",
    "pyarrow<16": "numpy<2",
    "scikit-image<0.23": "numpy<2",
    "scikit-learn<1": "numpy<1.24",
    "scikit-learn<1.4.2": "numpy<2",
    "scipy<1.13": "numpy<2",
    "statsmodels<0.14.2": "numpy<2",
    "tensorflow<2.23": "numpy<2.6",
    "tensorflow-cpu<2.23": "numpy<2.6",
    "thinc<8.3": "numpy<2",
}
"""Without these, a release fails as a whole."""

CONTEMPORARIES: Final = {
    "flask<2": "werkzeug<2 markupsafe<2.1",
    "lightgbm<4.6": "scikit-learn<1.6",
    "lightgbm<4.4": "numpy<2",
    "scikit-learn<1.2": "pandas<2 scipy<1.11",
    "scikit-learn<1.4.2": "scipy<1.14",
    "scikit-learn<1.8": "pandas<3",
    "statsmodels<0.14.5": "scipy<1.16",
    "torch<2.3": "numpy<2",
    "xgboost<1.6": "pandas<2",
    "xgboost<2.1": "numpy<2",
    "xgboost<2.1.4": "scikit-learn<1.6",
    "xgboost<3.2": "pandas<3",
}
"""Without these, parts of a release fail, or code of its time. No pin moves for them."""
OPTIONAL: Final = ("pandas", "scikit-learn")
"""The contemporaries that those releases do not install themselves."""

SETUPTOOLS: Final = "setuptools<82"
"""Many packages import pkg_resources, which every environment had until Python 3.12."""
