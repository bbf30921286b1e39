"""Generates the tables and plots of docs/benchmarks.md."""
