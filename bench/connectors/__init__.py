"""Databases, object stores, brokers and data engines."""
