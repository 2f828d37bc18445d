"""Sustained loads: whether rate, disk use and memory stay level."""
