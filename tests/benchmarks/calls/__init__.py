"""Every call through every interface. See tests/benchmarks/README.md."""
