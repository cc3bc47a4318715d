"""The packages behind well-known imports. Another import's name may be a stranger's on PyPI."""

from __future__ import annotations

from typing import Final


def _package(module: str) -> str:
    return module.lower().replace("_", "-")


_SAME_NAME: Final = """aiofiles boto3 catboost category_encoders cloudpickle dill fastapi feature_engine flasgger flask
flask_cors flask_login flask_restful flask_restx flask_sqlalchemy flask_wtf gevent httpx jinja2 joblib keras lightgbm
loguru marshmallow matplotlib mlflow nltk numpy onnxruntime openpyxl pandas plotly polars prometheus_client pyarrow
pydantic pydantic_settings pymongo redis requests scipy seaborn shap spacy sqlalchemy starlette statsmodels tensorflow
torch torchvision tqdm transformers uvicorn waitress werkzeug wtforms xgboost"""
IMPORTS: Final = {module: _package(module) for module in _SAME_NAME.split()} | {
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
_FRAMEWORKS: Final = """aiohttp bentoml bottle cherrypy dash django falcon gradio hypercorn librosa litestar litserve
pdf2image pydub pytesseract quart sanic sentence_transformers soundfile streamlit tornado ultralytics accelerate
chromadb diffusers easyocr faster_whisper huggingface_hub langchain langchain_chroma langchain_community langchain_core
langchain_huggingface langchain_text_splitters pdfplumber pymupdf pypdf PyPDF2 qdrant_client safetensors sentencepiece
timm tokenizers torchaudio anthropic deep_translator detoxify docx2txt einops fastembed gdown gensim groq gtts keybert
lancedb langchain_anthropic langchain_classic langchain_google_genai langchain_groq langchain_ollama langchain_openai
langdetect langgraph moviepy ollama openai peft rank_bm25 textblob tiktoken wordcloud"""
_OTHER_NAMES: Final = {
    "rest_framework": "djangorestframework",
    "docx": "python-docx",
    "faiss": "faiss-cpu",
    "fitz": "pymupdf",
    "open_clip": "open-clip-torch",
    "pptx": "python-pptx",
    "speech_recognition": "speechrecognition",
    "whisper": "openai-whisper",
}
MODULES: Final = IMPORTS | {name: _package(name) for name in _FRAMEWORKS.split()} | _OTHER_NAMES
"""With those that only an image gets unasked."""
