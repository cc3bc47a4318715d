"""What common libraries need in an image. Debian's names hold for its releases 11 to 13."""

from __future__ import annotations

from typing import Final

from idunno.models.requirements.lines import name_of

COMPILER: Final = "build-essential"
SYSTEM_PACKAGES: Final = {
    "libgl1 libglib2.0-0": "opencv-python opencv-contrib-python ultralytics mediapipe paddleocr deepface docling "
    "rapidocr-onnxruntime supervision python-doctr",
    "libglib2.0-0": "opencv-python-headless",
    "libsm6 libxext6 libxrender1": "opencv-python opencv-contrib-python",  # up to release 4.2
    "ffmpeg": "openai-whisper whisper whisperx pydub ffmpeg-python moviepy librosa torchaudio torchcodec yt-dlp",
    "libsndfile1": "soundfile librosa",
    "libgomp1": "lightgbm paddlepaddle pycaret",
    "tesseract-ocr": "pytesseract ocrmypdf",
    "ghostscript": "ocrmypdf",
    "poppler-utils": "pdf2image",
    "libmagic1": "python-magic unstructured",
    "libzbar0": "pyzbar",
    "espeak-ng": "phonemizer pyttsx3",
    "libportaudio2": "sounddevice",
    "libpq5": "psycopg",
    "unixodbc": "pyodbc",
    "default-jre-headless": "pyspark h2o tabula-py",
    "libpangoft2-1.0-0": "weasyprint",
    f"{COMPILER} libpq-dev": "psycopg2",
    f"{COMPILER} pkg-config default-libmysqlclient-dev": "mysqlclient flask-mysqldb",
    f"{COMPILER} portaudio19-dev": "pyaudio",
    f"{COMPILER} cmake": "dlib face-recognition llama-cpp-python",
}
"""Debian's packages, and those of Python that need them."""
PROGRAMS: Final = {
    **{name: name for name in ("ffmpeg", "git", "curl", "wget", "sox", "pandoc", "espeak", "espeak-ng", "unzip", "jq")},
    **dict.fromkeys(("pdftotext", "pdftoppm", "pdfinfo"), "poppler-utils"),
    **dict.fromkeys(("libreoffice", "soffice"), "libreoffice"),
    "ffprobe": "ffmpeg",
    "tesseract": "tesseract-ocr",
    "java": "default-jre-headless",
    "Rscript": "r-base-core",
}
"""The programs that apps run, each with its Debian package."""
RENAMED: Final = {"libgl1-mesa-glx": "libgl1"}
"""Many a packages.txt has this name, which Debian 13 lacks."""

_SERVERS: Final = """gunicorn uvicorn waitress hypercorn daphne granian uwsgi gevent eventlet flask quart streamlit
gradio bentoml mlflow mlserver uvicorn_worker"""
SERVERS: Final = {name: name_of(name) for name in _SERVERS.split()} | {
    "waitress-serve": "waitress",
    "fastapi": "fastapi-cli",
}
"""The package of each program or worker class that a command may name."""
VARIABLES: Final = {
    "gradio": {"GRADIO_ANALYTICS_ENABLED": "False"},
    "streamlit": {"STREAMLIT_SERVER_HEADLESS": "true", "STREAMLIT_BROWSER_GATHER_USAGE_STATS": "false"},
    "bentoml": {"BENTOML_DO_NOT_TRACK": "True"},
}
"""A container has no network for telemetry, and no terminal for a prompt."""

_PORTABLE: Final = """flask flask-cors jinja2 werkzeug itsdangerous markupsafe click fastapi starlette pydantic uvicorn
gunicorn waitress django djangorestframework requests httpx joblib python-multipart python-dotenv six"""
PORTABLE: Final = frozenset(_PORTABLE.split())
"""Common packages that install without a C compiler, in any release."""

FIRST_WHEELS: Final = {
    "numpy": ("1.17.3", "1.19.3", "1.21.2", "1.23.2", "1.26.0", "2.1.0", "2.3.2"),
    "scipy": ("1.3.2", "1.5.4", "1.7.2", "1.9.2", "1.11.2", "1.14.1", "1.16.1"),
    "pandas": ("0.25.2", "1.1.3", "1.3.4", "1.5.0", "2.1.1", "2.2.3", "2.3.3"),
    "scikit-learn": ("0.22.0", "0.24.0", "1.0.2", "1.1.3", "1.3.1", "1.5.2", "1.7.2"),
    "pillow": ("6.2.1", "8.0.0", "8.3.2", "9.2.0", "10.0.0", "10.4.0", "11.3.0"),
    "torch": ("1.4.0", "1.7.1", "1.11.0", "2.0.0", "2.2.0", "2.5.0", "2.9.0"),
    "tensorflow": ("2.2.0", "2.5.0", "2.8.0", "2.12.0", "2.16.1", "2.20.0"),
}
"""The first release with a wheel for Python 3.8, 3.9 and so on."""
