"""Finds the connection and thread counts at which a peer is fastest."""

from __future__ import annotations

from compare.peers import Peer
from compare.processes import progress
from compare.results import Results, Sample, Tuning
from compare.rows import Row

PROBE_SECONDS = 1


def tune(row: Row, peer: Peer, results: Results) -> Tuning:
    """The best tuning for a row, from the probes in `results` if they apply to it."""
    if row.callers == 1:
        return Tuning()
    counts = connection_counts(row, results.settings.connections)
    key = (
        f"{row.name}; version {results.versions[row.store]}; {row.data.keys} keys of "
        f"{row.data.value_size} bytes; connections {counts}; "
        f"{results.machine['cores']} cores of {results.machine['cpu']}"
    )
    if not fastest(results.probes.get(key, [])):
        results.probes[key] = _probe(row, peer, counts)
    # If every probe failed, the rounds fail in the same way and flag the row.
    return fastest(results.probes[key]) or Tuning(counts[0])


def connection_counts(row: Row, wanted: list[int]) -> list[int]:
    if row.is_blocking:
        return [row.callers]
    counts = sorted({min(count, row.callers) for count in wanted})
    if row.pipelined:
        # Pipelines of equal depth must add up to the number of requests in flight.
        return [count for count in counts if row.callers % count == 0] or [1]
    return counts


def fastest(samples: list[Sample]) -> Tuning | None:
    """The tuning whose slowest probe is fastest. A probe with a problem rules its tuning out."""
    rates: dict[Tuning | None, float] = {}
    for sample in samples:
        rate = 0 if sample.problem else sample.rate or 0
        rates[sample.tuning] = min(rate, rates.get(sample.tuning, rate))
    return max(rates, key=rates.__getitem__) if any(rates.values()) else None


def _probe(row: Row, peer: Peer, counts: list[int]) -> list[Sample]:
    def measure(tuning: Tuning) -> Sample:
        sample = peer.measure(row, PROBE_SECONDS, tuning)
        threads = f", {tuning.threads} threads" if tuning.threads else ""
        outcome = sample.problem or f"{sample.rate:,.0f}/s"
        progress(f"probe, {row.name}, {tuning.connections} connections{threads}: {outcome}")
        return sample

    samples = [measure(Tuning(count)) for count in counts]
    best = fastest(samples) or Tuning(counts[0])
    # Threads share the work by connection, so they can make the highest count the best.
    for count in sorted({best.connections, counts[-1]}):
        samples += [measure(Tuning(count, threads)) for threads in peer.thread_counts()]
    # On shared cores, threads that spin can win one probe by chance and then lose most rounds.
    if (winner := fastest(samples)) and winner.threads:
        samples.append(measure(winner))
    return samples
