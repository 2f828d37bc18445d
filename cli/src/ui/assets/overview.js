// The cluster's health, its problems, its headline figures, the rebalance and the bucket moves.

/** @import { Backlog, BucketMove, BucketMoves, Member, Rebalance, Status } from './types.js' */
import { byId, html, update, withCode } from './dom.js'
import * as format from './format.js'
import { diskUsed } from './nodes.js'
import { barCell } from './table.js'

/** @param {Status} status */
export function showOverview(status) {
  const lines = problems(status)
  problemList.hidden = lines.length === 0
  update(problemList, html('ul', { tabindex: 0 }, ...lines))
  update(byId('tiles', HTMLElement), ...tiles(status))
  rebalanceCard.hidden = status.rebalance === null
  update(rebalanceCard, ...(status.rebalance ? rebalance(status.rebalance) : []))
  bucketMovesCard.hidden = status.bucket_moves.listed.length === 0
  update(bucketMovesCard, ...bucketMoves(status.bucket_moves))
}

/**
 * @param {Status} status
 * @returns {[label: string, tone: string]}
 */
export function health({ nodes, condition, findings, rebalance }) {
  if (nodes.every(isDown)) return ['Unreachable', 'bad']
  if (condition === 'outage') return ['Outage', 'bad']
  if (condition === 'degraded') return ['Degraded', 'warning']
  if (findings.some((one) => one.problem === 'health_unknown')) return ['Health unknown', 'warning']
  return rebalance ? ['Rebalancing', 'busy'] : ['Healthy', 'good']
}

/** @param {Status} status */
function problems({ nodes, findings }) {
  const reason = nodes.every(isDown) ? nodes[0]?.problems[0] : null
  const cutOff = `No node answers (${reason}); check the nodes, the network and the profile`
  const lines = findings.map(({ text, kind }) => problem(text, TONES[kind]))
  return reason ? [problem(cutOff, 'bad'), ...lines] : lines
}

/**
 * @param {string} text
 * @param {string} tone
 */
function problem(text, tone) {
  return html('li', { class: tone }, ...withCode(text))
}

/** @param {Status} status */
function tiles({ nodes, history, forwarding }) {
  const rates = history.at(-1)?.rates ?? null
  const up = nodes.filter((node) => node.state === 'up').length
  const zones = new Set(nodes.filter((node) => node.zone).map((node) => node.zone)).size
  const others = [...Map.groupBy(nodes, (node) => node.state)]
    .filter(([state]) => state !== 'up')
    .map(([state, found]) => `${format.count(found.length)} ${state}`)
  const zoned = zones > 0 ? `in ${format.counted(zones, 'zone')}` : 'no zones are set'
  const ofAll = html('small', {}, ` of ${format.count(nodes.length)}`)
  const awaiting = nodes.filter((node) => node.hints_awaited > 0).length
  const lags = nodes.map((node) => node.lag_ms)
  const [stored, hints] = [nodes.map((node) => node.stored_bytes), nodes.map((node) => node.hints)]
  const waiting = awaiting > 0 && `waiting for ${format.counted(awaiting, 'node')}`
  const measured = nodes.map((node) => node.rates)
  return [
    tile('Nodes up', html('span', {}, format.count(up), ofAll), others.join(', ') || zoned),
    tile(
      'Throughput',
      format.compact(rates && rates.reads + rates.writes),
      'replica operations/s',
      measured,
    ),
    tile(
      'Latency p99',
      format.latency(rates?.p99_us ?? null),
      rates?.p50_us === null ? 'no requests' : `p50 ${format.latency(rates?.p50_us ?? null)}`,
      measured,
    ),
    tile(
      'Data',
      format.bytes(sum(stored)),
      `fullest disk ${format.percent(max(nodes.map(diskUsed)))}`,
      stored,
    ),
    tile('Hints', format.count(sum(hints)), waiting || 'waiting for delivery', hints),
    tile('Repair lag', format.duration(max(lags)), 'longest of any node', lags),
    ...forwarding.map(forwardingTile),
  ]
}

/** @param {Backlog} backlog */
function forwardingTile({ region, lag_ms, waiting_bytes, unreported_nodes }) {
  const unknown = `unknown for ${format.counted(unreported_nodes, 'node')}`
  const detail = waiting_bytes === null ? unknown : `${format.bytes(waiting_bytes)} waiting`
  return tile(`Lag to ${format.visible(region)}`, format.duration(lag_ms), detail)
}

/**
 * @param {string} title
 * @param {Element | string} figure
 * @param {string} detail
 * @param {unknown[]} [parts] Each node's part of the figure, or `null` if it is unknown.
 */
function tile(title, figure, detail, parts = []) {
  const missing = parts.filter((part) => part === null).length
  return html(
    'div',
    { class: 'card' },
    html('dt', {}, title),
    html('dd', { class: 'figure' }, figure),
    html('dd', { class: 'muted' }, detail),
    missing > 0 && html('dd', { class: 'muted' }, `unknown for ${format.counted(missing, 'node')}`),
  )
}

/** @param {Rebalance} progress */
function rebalance(progress) {
  const { copies_left: left, copies_total: total, seconds_left: seconds } = progress
  const facts = [
    progress.moving > 0 ? `${format.counted(progress.moving, 'partition')} moving` : 'waiting',
    `${format.count(Math.ceil(left))} of ${format.count(Math.ceil(total))} partition copies left`,
    progress.bytes_left !== null && `about ${format.bytes(progress.bytes_left)}`,
    progress.bytes_per_second !== null && `${format.bytes(progress.bytes_per_second)}/s`,
    seconds ? `about ${format.duration(seconds * 1000)} left` : left > 0 && 'time left unknown',
  ]
  const summary = html('span', { class: 'muted' }, facts.filter(Boolean).join(' · '))
  const done = total > 0 && 1 - left / total
  return [
    html('div', { class: 'heading' }, html('h2', {}, 'Rebalance'), summary),
    html('progress', { value: done, 'aria-label': 'Rebalance progress' }),
    html('ul', { class: 'moves' }, ...progress.moves.map(move)),
  ]
}

/** @param {Rebalance['moves'][number]} move */
function move({ partition, from, to, copied }) {
  const route = [from[0] && `from ${from.join(', ')}`, to[0] && `to ${to.join(', ')}`]
  return html(
    'li',
    {},
    html('span', {}, `Partition ${partition}`),
    html('span', {}, format.visible(route.filter(Boolean).join(' ')) || 'replicas are reordered'),
    html('span', { class: 'number' }, barCell(copied ?? 0, format.percent(copied))),
  )
}

/** @param {BucketMoves} moves */
function bucketMoves({ listed: shown, more }) {
  const rest = more > 0 && html('li', { class: 'muted' }, `and ${format.count(more)} more`)
  return [
    html('div', { class: 'heading' }, html('h2', {}, 'Bucket moves and erasures')),
    html('ul', {}, ...shown.map(bucketMove), rest),
  ]
}

/** @param {BucketMove} move */
function bucketMove({ description, phase, partitions, partitions_left: left }) {
  const bar = { value: 1 - left / partitions, 'aria-label': 'Bucket move progress' }
  return html('li', {}, format.visible(description), phase === 'copying' && html('progress', bar))
}

/** @param {Member} node */
function isDown(node) {
  return node.state === 'down'
}

/** @param {(number | null)[]} values */
function sum(values) {
  return values.reduce((total, value) => (value === null ? total : (total ?? 0) + value), null)
}

/** @param {(number | null)[]} values */
function max(values) {
  return values.reduce((top, value) => (value === null ? top : Math.max(top ?? 0, value)), null)
}

const TONES = { outage: 'bad', degradation: 'warning', note: 'busy' }

const problemList = byId('problems', HTMLElement)
const rebalanceCard = byId('rebalance', HTMLElement)
const bucketMovesCard = byId('bucket-moves', HTMLElement)
