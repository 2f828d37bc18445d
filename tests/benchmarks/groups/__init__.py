"""Key groups. See tests/benchmarks/README.md."""
