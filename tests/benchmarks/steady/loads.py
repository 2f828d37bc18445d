"""The sustained loads, and their targets."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from figures import Figure
from steady.series import Run

KIB = 1 << 10
MIB = 1 << 20
# So many that hardly any key is written twice.
NEW_KEYS = 1_000_000_000
WORST_SHARE_MIN = 0.7


@dataclass(frozen=True)
class Load:
    """Calls at the highest rate that `callers` reach, one call at a time each."""

    description: str
    value_bytes: int
    keys: int
    callers: int
    # The options of `annulet bucket create`.
    bucket: str
    # The TTL of Kvrocks's keys in seconds, and whether it syncs each write.
    peer_ttl: int | None
    is_synced: bool
    # The live bytes. Without it, they are those that were written within the TTL.
    live_bytes: int | None
    # The targets: the rate against Kvrocks's, disk per live byte, and bytes per byte of value.
    rate_min: float
    space_max: float
    written_max: float | None = None
    # Whether there are nine gets for each put, after every key was written once.
    has_reads: bool = False
    # A shorter run does not level off, or has too few compactions in a quarter to show it.
    minutes: int = 10

    def space(self, run: Run, is_peer: bool = False) -> float:
        if self.live_bytes and not (is_peer and self.peer_ttl):
            return run.peak_disk() / self.live_bytes
        return run.peak_disk() / (run.rate() * (self.peer_ttl or 0) * self.value_bytes)

    def written(self, run: Run) -> float:
        return run.written_per_put() / self.value_bytes

    def figures(self, run: Run, peer: Run | None) -> Iterator[Figure]:
        if peer:
            ratio = run.rate() / peer.rate()
            yield Figure(
                f"rate: {ratio:.2f} of Kvrocks", f"{self.rate_min}", ratio >= self.rate_min
            )
        share = run.worst_share()
        yield Figure(f"worst 5 s: {share:.0%}", f"{WORST_SHARE_MIN:.0%}", share >= WORST_SHARE_MIN)
        yield Figure(f"write stall: {run.stall_seconds:.0f} s", "none", not run.stall_seconds)
        space = self.space(run)
        yield Figure(f"space: {space:.1f}", f"{self.space_max}", space <= self.space_max)
        if self.written_max:
            written = self.written(run)
            is_met = written <= self.written_max
            yield Figure(f"bytes written: {written:.1f}", f"{self.written_max}", is_met)


LOADS = {
    "ttl": Load(
        "new keys of 1 KiB that live 10 s, with the grace period shortened to 10 s",
        value_bytes=KIB,
        keys=NEW_KEYS,
        callers=256,
        bucket="--mode lww --ttl 10s --grace 10s",
        peer_ttl=10,
        is_synced=True,
        live_bytes=None,
        rate_min=1.5,
        space_max=5,
        written_max=4.5,
    ),
    "ttl-4k": Load(
        "new keys of 4 KiB that live 10 s, with the grace period shortened to 10 s",
        value_bytes=4 * KIB,
        keys=NEW_KEYS,
        callers=256,
        bucket="--mode lww --ttl 10s --grace 10s",
        peer_ttl=10,
        is_synced=True,
        live_bytes=None,
        rate_min=1,
        space_max=6,
    ),
    "ttl-300": Load(
        "new keys of 1 KiB that live 300 s, with the grace period shortened to 30 s",
        value_bytes=KIB,
        keys=NEW_KEYS,
        callers=256,
        bucket="--mode lww --ttl 300s --grace 30s",
        peer_ttl=300,
        is_synced=True,
        live_bytes=None,
        rate_min=1,
        space_max=2.2,
        minutes=25,
    ),
    "cache-2g": Load(
        "nine gets for each put, of 3 million keys of 1 KiB in a full cache of 2 GiB",
        value_bytes=KIB,
        keys=3_000_000,
        callers=256,
        bucket="--cache 2GiB",
        peer_ttl=None,
        is_synced=False,
        live_bytes=2048 * MIB,
        rate_min=0.5,
        space_max=2.2,
        has_reads=True,
    ),
    "large": Load(
        "overwrites of 10,000 values of 100 KiB",
        value_bytes=100 * KIB,
        keys=10_000,
        callers=64,
        bucket="--mode lww",
        peer_ttl=None,
        is_synced=True,
        live_bytes=10_000 * 100 * KIB,
        rate_min=1,
        space_max=2.2,
    ),
} | {
    name: Load(
        f"new keys of 1 KiB in a full cache of 64 MiB, with {grace}",
        value_bytes=KIB,
        keys=NEW_KEYS,
        callers=256,
        bucket=f"--cache 64MiB {option}",
        peer_ttl=2,
        is_synced=False,
        live_bytes=64 * MIB,
        rate_min=0.5,
        space_max=5,
    )
    for name, grace, option in [
        ("cache", "the grace period shortened to 10 s", "--grace 10s"),
        ("cache-default", "the default grace period of 5 minutes", ""),
    ]
}
