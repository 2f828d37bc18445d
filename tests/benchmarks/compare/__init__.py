"""Compares Annulet with other stores on one Linux machine. See tests/benchmarks/README.md.

- `options`, `rows`, `comparisons`: what is measured, and which ratios are reported
- `stores`, `peers`: the servers and their load generators
- `suite`, `probe`, `copying`: the measurements
- `processes`, `cpu`, `machine`: child processes, their CPU time, and the host
- `results`, `tables`, `chart`: the samples and their presentation
- `bindings`: the separate benchmark of the Python, Node and Swift packages
"""
