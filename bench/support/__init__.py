"""Clusters, load and data that benchmarks share."""
