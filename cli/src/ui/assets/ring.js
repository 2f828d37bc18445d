// The picture of one region's ring, and its legend.

/** @import { Member, Ring, Status } from './types.js' */
import { byId, dataOf, html, svg, update, updateOptions } from './dom.js'
import * as format from './format.js'
import { focusNodes, zoneOf } from './nodes.js'
import { places } from './place.js'

/**
 * @typedef {{ node: Member, color: string, number: number }} Slice
 * @typedef {{ name: string, color: string, slices: Slice[] }} Zone
 */

/** @param {Status} latest */
export function showRing(latest) {
  status = latest
  const regions = latest.rings.map((ring) => ring.region)
  const label = (/** @type {string} */ name) => format.visible(name) || 'no region'
  updateOptions(region, regions.map((name) => [name, label(name)]), place.get('region'))
  region.hidden = regions.length < 2
  render()
}

function render() {
  const ring = status?.rings.find((ring) => ring.region === region.value)
  if (!status || !ring) return
  const zones = group(status.nodes.filter((node) => node.region === ring.region))
  const slices = zones.flatMap((zone) => zone.slices)
  const byShare = layout.value === 'shares'
  const label = `Ring of ${format.counted(slices.length, 'node')}; the table of nodes has the data`
  const picture = svg(
    'svg',
    { viewBox: '-110 -110 220 220', role: 'img', 'aria-label': label },
    ...(byShare ? shares(zones) : partitions(ring, slices, status.nodes)),
    svg('text', { class: 'total', y: 2 }, format.count(status.partitions)),
    svg('text', { class: 'unit', y: 16 }, 'partitions'),
  )
  update(root, picture, legend(zones))
  const sampled = ring.step > 1 ? ` One partition in ${format.count(ring.step)} is drawn.` : ''
  const inner = zones.length > 1 ? ', with its zone inside' : ''
  update(
    caption,
    byShare
      ? `Each arc is a node's share of the data${inner}. Red nodes are down.`
      : `Partitions in hash order, first replica outside. Moving ones are marked.${sampled}`,
  )
}

/**
 * Groups nodes by zone. Nodes have their zone's colour, or their own if there is only one zone.
 * @param {Member[]} nodes
 * @returns {Zone[]}
 */
function group(nodes) {
  const sorted = nodes.toSorted((a, b) => format.compareNames(a.address, b.address))
  const members = [...Map.groupBy(sorted, zoneOf)].sort(([a], [b]) => format.compareNames(a, b))
  const palette = (/** @type {number} */ index) => `color-${index % COLORS}`
  let number = 0
  return members.map(([name, nodes], zone) => {
    const slices = nodes.map((node, index) => {
      const color = palette(members.length === 1 && nodes.length <= LISTED_MAX ? index : zone)
      return { node, number: ++number, color: node.state === 'down' ? 'down' : color }
    })
    return { name, slices, color: palette(zone) }
  })
}

/** @param {Zone[]} zones */
function shares(zones) {
  const isSmall = zones.flatMap((zone) => zone.slices).length <= LISTED_MAX
  const [arcs, marks] = /** @type {[Element[], Element[]]} */ ([[], []])
  let start = 0
  for (const zone of zones) {
    const zoneStart = start
    for (const slice of zone.slices) {
      const { share, state } = slice.node
      const [middle, gap] = [start + share / 2, share > 4 * GAP ? GAP : 0]
      if (share > 0) arcs.push(nodePath(slice, sector(start + gap, start + share - gap, 68, 100)))
      if (isSmall && share > 0.02) {
        const [x, y] = point(middle, 84)
        marks.push(svg('text', { class: 'number', x, y }, String(slice.number)))
      } else if (state === 'down' && share > 0) {
        // Its own arc may be thinner than a pixel.
        marks.push(nodePath(slice, sector(middle - GAP, middle + GAP, 101, 109)))
      }
      start += share
    }
    if (zones.length > 1 && start > zoneStart) {
      const gap = Math.min(GAP, (start - zoneStart) / 8)
      const d = sector(zoneStart + gap, start - gap, 56, 65)
      const attributes = { d, class: `zone ${zone.color}`, 'data-zone': zone.name }
      arcs.push(svg('path', attributes, svg('title', {}, zone.name)))
    }
  }
  return [...arcs, ...marks]
}

/**
 * @param {Ring} ring
 * @param {Slice[]} slices
 * @param {Member[]} nodes
 */
function partitions(ring, slices, nodes) {
  const [count, bands] = [ring.lists.length, Math.max(...ring.lists.map((list) => list.length))]
  const width = 45 / bands
  /** @type {Map<Member | undefined, string>} */
  const outlines = new Map()
  ring.lists.forEach((list, at) => {
    list.forEach((index, band) => {
      const [node, outer] = [nodes[index ?? -1], 100 - band * width]
      const outline = sector(at / count, (at + 1) / count, outer - width + 1.5, outer)
      outlines.set(node, (outlines.get(node) ?? '') + outline)
    })
  })
  const drawn = slices.filter((slice) => outlines.has(slice.node))
  const moving = ring.moving.map((at) => sector(at / count, (at + 1) / count, 102, 108))
  return [
    ...drawn.map((slice) => nodePath(slice, outlines.get(slice.node) ?? '')),
    svg('path', { class: 'moving', d: moving.join('') }),
  ]
}

/**
 * @param {Slice} slice
 * @param {string} outline
 */
function nodePath({ node, color }, outline) {
  const isDimmed = highlighted !== null && ![node.id, zoneOf(node)].includes(highlighted)
  const facts = [format.visible(node.address), zoneOf(node), node.state, format.percent(node.share)]
  const attributes = { d: outline, class: isDimmed ? `${color} dim` : color, 'data-node': node.id }
  return svg('path', attributes, svg('title', {}, facts.join(' · ')))
}

/**
 * Lists the nodes of a small cluster, and the zones of a large one, those with problems first.
 * @param {Zone[]} zones
 */
function legend(zones) {
  const isSmall = zones.flatMap((zone) => zone.slices).length <= LISTED_MAX
  const worstFirst = zones.toSorted((a, b) => notUp(b) - notUp(a))
  const listed = isSmall ? zones : worstFirst.slice(0, LISTED_MAX)
  const rows = listed.flatMap((zone) => {
    const up = `${zone.slices.length - notUp(zone)}/${zone.slices.length} up`
    const heading = html(
      'button',
      { class: 'zone', 'data-zone': zone.name, 'data-focus': `zone ${zone.name}` },
      !isSmall && html('span', { class: `swatch ${zone.color}` }),
      html('span', { class: 'name' }, zone.name),
      html('span', { class: notUp(zone) ? 'error' : 'muted' }, up),
    )
    if (!isSmall) return [heading]
    return [...(zones.length > 1 ? [heading] : []), ...zone.slices.map(legendNode)]
  })
  const more = zones.length - listed.length
  const rest = more > 0 && html('span', { class: 'muted' }, `and ${more} more`)
  return html('div', { class: 'legend' }, ...rows, rest)
}

/** @param {Zone} zone */
function notUp(zone) {
  return zone.slices.filter(({ node }) => node.state !== 'up').length
}

/** @param {Slice} slice */
function legendNode({ node, color, number }) {
  const [tone, text] = color === 'down' ? ['error', 'down'] : ['muted', format.percent(node.share)]
  return html(
    'button',
    { 'data-node': node.id, 'data-focus': node.id },
    html('span', { class: `swatch ${color}` }, String(number)),
    html('span', { class: 'name' }, format.visible(node.address)),
    html('span', { class: tone }, text),
  )
}

/**
 * The outline of a part of a ring. It has two arcs per side, because one cannot make a full turn.
 * @param {number} from In turns, clockwise from the top.
 * @param {number} to
 * @param {number} inner
 * @param {number} outer
 */
function sector(from, to, inner, outer) {
  const middle = (from + to) / 2
  const out = (/** @type {number} */ turn) => `A${outer},${outer} 0 0 1 ${point(turn, outer)}`
  const back = (/** @type {number} */ turn) => `A${inner},${inner} 0 0 0 ${point(turn, inner)}`
  const outside = `M${point(from, outer)}${out(middle)}${out(to)}`
  return `${outside}L${point(to, inner)}${back(middle)}${back(from)}Z`
}

/**
 * @param {number} turn
 * @param {number} radius
 * @returns {[string, string]}
 */
function point(turn, radius) {
  const angle = 2 * Math.PI * turn
  return [(radius * Math.sin(angle)).toFixed(2), (-radius * Math.cos(angle)).toFixed(2)]
}

/** @param {string | null} target A node's id or a zone's name. */
function highlight(target) {
  if (target === highlighted) return
  highlighted = target
  render()
}

const COLORS = 8
const LISTED_MAX = 9
/** In turns. */
const GAP = 0.002

/** @type {Status | null} */
let status = null
/** @type {string | null} */
let highlighted = null
const root = byId('ring', HTMLElement)
const caption = byId('ring-caption', HTMLElement)
const region = byId('ring-region', HTMLSelectElement)
const layout = byId('ring-layout', HTMLSelectElement)
const place = places.cluster

place.bind(region, 'region')
place.bind(layout, 'ring')
place.watch(render)
for (const type of ['pointerover', 'focusin']) {
  root.addEventListener(type, (event) => {
    const isLegend = event.target instanceof HTMLElement
    highlight(isLegend ? (dataOf(event, 'node') ?? dataOf(event, 'zone')) : null)
  })
}
for (const type of ['pointerleave', 'focusout']) root.addEventListener(type, () => highlight(null))
root.addEventListener('click', (event) => {
  const [id, zone] = [dataOf(event, 'node'), dataOf(event, 'zone')]
  if (id !== null || zone !== null) focusNodes({ id, zone })
})
