"""Benchmarks, by subject. `python -m bench` lists them."""
