// The throughput and latency charts, drawn by uPlot.

/** @import { Rates, Status } from './types.js' */
import { byId } from './dom.js'
import * as format from './format.js'

/** @param {Status['history']} history */
export function showCharts(history) {
  for (const chart of charts) chart(history)
}

/**
 * Creates a chart, and returns the function that updates it.
 * @param {string} id
 * @param {{ label: string, field: keyof Rates, color: string }[]} lines
 * @param {(value: number | null) => string} text
 * @param {number} leastTop The top of the axis while all values are smaller.
 */
function createChart(id, lines, text, leastTop) {
  const root = byId(id, HTMLElement)
  const axis = {
    stroke: () => getComputedStyle(root).color,
    grid: { stroke: '#8882', width: 1 },
    ticks: { show: false },
    font: '11px system-ui, sans-serif',
  }
  /** @type {uPlot.Series.Value} */
  const value = (plot, hovered, series, index) => {
    return text((index === null ? plot.data[series]?.at(-1) : hovered) ?? null)
  }
  const series = lines.map(({ label, color }) => {
    const points = { show: false, filter: alone, fill: color }
    return { label, value, points, stroke: color, fill: `${color}1a`, width: 2 }
  })
  /** @type {uPlot.Options} */
  const options = {
    width: 400,
    height: HEIGHT,
    padding: [8, 24, 0, 0],
    cursor: { y: false, drag: { x: false }, sync: { key: 'time' } },
    scales: {
      x: { range: timeSpan },
      y: { range: (_, __, top) => [0, Math.max(top * 1.1, leastTop)] },
    },
    axes: [
      { ...axis, size: 24, space: 90, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 58, space: 20, values: (_, ticks) => ticks.map(text) },
    ],
    series: [
      { label: 'Time', value: (_, time) => (time === null ? 'latest' : clock(time)) },
      ...series,
    ],
  }
  const plot = new uPlot(options, [[], ...lines.map(() => [])], root)
  new ResizeObserver(() => {
    if (root.clientWidth > 0) plot.setSize({ width: root.clientWidth, height: HEIGHT })
  }).observe(root)
  return (/** @type {Status['history']} */ history) => {
    const values = lines.map(({ field }) => history.map(({ rates }) => rates?.[field] ?? null))
    root.classList.toggle('blank', values.flat().every((value) => value === null))
    plot.setData([history.map((point) => point.time_ms / 1000), ...values])
    plot.setLegend({})
  }
}

/**
 * The time axis. The bounds that uPlot suggests for a single point are years apart.
 * @param {uPlot} plot
 * @returns {[number, number]}
 */
function timeSpan({ data: [times] }) {
  const last = times.at(-1) ?? Date.now() / 1000
  return [Math.min(times[0] ?? last, last - SPAN_SECONDS_MIN), last]
}

/**
 * The points between two gaps, which a line would not show.
 * @param {uPlot} plot
 * @param {number} series
 */
function alone(plot, series) {
  const has = Array.from(plot.data[series] ?? [], (value) => value !== null)
  return [...has.keys()].filter((index) => has[index] && !has[index - 1] && !has[index + 1])
}

/** @param {number} seconds Since the Unix epoch. */
function clock(seconds) {
  return new Date(seconds * 1000).toLocaleTimeString('en', { hourCycle: 'h23' })
}

const HEIGHT = 120
const SPAN_SECONDS_MIN = 60

const charts = [
  createChart(
    'throughput',
    [
      { label: 'Reads', field: 'reads', color: '#3b73de' },
      { label: 'Writes', field: 'writes', color: '#0f9488' },
    ],
    format.compact,
    10,
  ),
  createChart(
    'latency',
    [
      { label: 'p50', field: 'p50_us', color: '#3b73de' },
      { label: 'p99', field: 'p99_us', color: '#c27a12' },
    ],
    format.latency,
    1000,
  ),
]
