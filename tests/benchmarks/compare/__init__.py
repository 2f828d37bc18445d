"""Compares Annulet with other stores on one Linux machine. See tests/benchmarks/README.md.

- `options`, `rows`, `comparisons`: what is measured, and which ratios are reported
- `stores`, `peers`: the servers and their load generators
- `blocking`, `workers`: the same servers under blocking Python clients
- `suite`, `probe`: the measurements
- `processes`, `cpu`, `counters`, `machine`: child processes, their costs, and the host
- `results`, `tables`, `chart`: the samples and their presentation
- `leaks`: the separate benchmark of the Python, Node and Swift packages
- `gateway`: the separate benchmark of the gateway's Redis protocol
"""
