"""The benchmark of the hit ratio, the near cache, watches and compression."""
