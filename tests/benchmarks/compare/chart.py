"""A bar chart of Annulet's throughput relative to each peer, as SVG."""

from __future__ import annotations

import math
from dataclasses import dataclass
from html import escape

from compare.comparisons import ETCD, KVROCKS, VALKEY, VALKEY_PYTHON, Outcome, outcomes
from compare.results import Results
from compare.tables import number, ratio

PEERS = {
    VALKEY_PYTHON: "blocking Python, 1 KiB; syncs every write, or every second for async",
    VALKEY: "primary syncs every write; pipelined where Annulet is batched",
    KVROCKS: "primary syncs every write",
    ETCD: "linearizable",
}
# The background is transparent. These mid-tones are legible on both white and near-black.
TEXT, FASTER, SLOWER = "#737d89", "#2f81d8", "#d1690f"
WIDTH = 760
LINE = 19
PLOT_LEFT, PLOT_RIGHT = 225, 565
RATE_COLUMNS = (676, 752)
TIMES = "\N{MULTIPLICATION SIGN}"


@dataclass(frozen=True)
class Axis:
    """A logarithmic axis between two powers of two."""

    low: int
    high: int

    def x(self, value: float) -> float:
        share = (math.log2(value) - self.low) / (self.high - self.low)
        return round(PLOT_LEFT + share * (PLOT_RIGHT - PLOT_LEFT), 1)


def draw(results: Results) -> str | None:
    """Draws every comparison of throughput with a peer, or returns None if there is none."""
    shown = [
        outcome
        for outcome in outcomes(results)
        if outcome.comparison.figure == "rate" and outcome.comparison.peer in PEERS
    ]
    if not shown:
        return None
    axis = Axis(
        min(-1, *(math.floor(math.log2(outcome.ratio.least)) for outcome in shown)),
        max(1, *(math.ceil(math.log2(outcome.ratio.most)) for outcome in shown)),
    )
    title = "Annulet's throughput relative to other stores"
    parts = [f"<title>{title}</title>", _text(8, 20, title, 'font-size="15" font-weight="600"')]
    parts += [_text(8, 38, _subtitle(results))]
    y = 48
    for peer, remark in PEERS.items():
        group = [outcome for outcome in shown if outcome.comparison.peer == peer]
        if not group:
            continue
        y += LINE + 6
        store = peer.split()[0]
        name = f"{store} {results.versions[store.lower()]}"
        parts.append(
            f'<text x="8" y="{y}"><tspan font-weight="600">{name}</tspan>: {remark}</text>'
        )
        for x, heading in zip(RATE_COLUMNS, ("Annulet/s", f"{store}/s"), strict=True):
            parts.append(_text(x, y, heading, 'text-anchor="end" font-weight="600"'))
        parts += _grid(axis, y + 6, y + 6 + LINE * len(group))
        for outcome in group:
            y += LINE
            parts += _bar(outcome, axis, y)
    y += LINE + 2
    for power in range(axis.low, axis.high + 1):
        label = f"{2**power}{TIMES}" if power >= 0 else f"1/{2**-power}"
        parts.append(_text(axis.x(2**power), y, label, 'text-anchor="middle"'))
    y += LINE
    parts.append(_text(axis.x(1) - 8, y, "← slower", f'text-anchor="end" fill="{SLOWER}"'))
    parts.append(_text(axis.x(1) + 8, y, "faster →", f'fill="{FASTER}"'))
    size = f'width="{WIDTH}" height="{y + 10}" viewBox="0 0 {WIDTH} {y + 10}"'
    style = f'font-family="system-ui, sans-serif" font-size="12" fill="{TEXT}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" role="img" {size} {style}>'
    return "\n".join([opening, *parts, "</svg>\n"])


def _subtitle(results: Results) -> str:
    settings = results.settings
    return (
        f"Three nodes each on {results.machine['cores']} shared cores, TLS, "
        f"{settings.value_size:,}-byte values unless stated. "
        f"Median and range of {settings.rounds} round{'s' * (settings.rounds > 1)}."
    )


def _grid(axis: Axis, top: int, bottom: int) -> list[str]:
    return [
        f'<path d="M{axis.x(2**power)} {top}V{bottom}" stroke="{TEXT}" '
        f'opacity="{0.2 if power else 1}"/>'
        for power in range(axis.low, axis.high + 1)
    ]


def _bar(outcome: Outcome, axis: Axis, y: int) -> list[str]:
    spread = outcome.ratio
    label = _text(8, y, outcome.comparison.workload)
    if not outcome.is_valid:
        return [label, _text(axis.x(1) + 6, y, "invalid: the run had errors")]
    is_faster = spread.median >= 1
    colour = FASTER if is_faster else SLOWER
    parts = [
        label,
        f'<path d="M{axis.x(1)} {y - 4}H{axis.x(spread.median)}" stroke="{colour}" '
        'stroke-width="12" opacity="0.7"/>',
        f'<path d="M{axis.x(spread.least)} {y - 7}v6m0-3H{axis.x(spread.most)}m0-3v6" '
        f'stroke="{TEXT}" fill="none"/>',
    ]
    x = axis.x(max(1, spread.most)) + 6
    parts.append(_text(x, y, ratio(spread.median) + TIMES, f'fill="{colour}" font-weight="600"'))
    for x, rate in zip(RATE_COLUMNS, (outcome.ours, outcome.theirs), strict=True):
        parts.append(_text(x, y, number(rate), 'text-anchor="end"'))
    return parts


def _text(x: float, y: float, content: str, attributes: str = "") -> str:
    opening = f'text x="{x:g}" y="{y:g}" {attributes}'.strip()
    return f"<{opening}>{escape(content, quote=False)}</text>"
