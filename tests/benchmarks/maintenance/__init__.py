"""The latency of a light session load through maintenance, and beside greedy neighbors."""
