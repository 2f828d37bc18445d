"""The benchmark of data that is much larger than memory."""
