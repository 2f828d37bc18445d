"""The benchmark of eviction, the near cache, watches and compression: `make bench-cache`."""
