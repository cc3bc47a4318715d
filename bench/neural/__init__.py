"""Embeddings, chat and image models."""
