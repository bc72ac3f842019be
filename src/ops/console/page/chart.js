// The pictures of the Cluster view: line charts, and the replicas with their connections.

import { h, number, svg } from './dom.js';

const PLOT = { left: 38, right: 8, top: 8, bottom: 20, height: 104 };
const MIN_SPAN_MS = 30_000;
/** Samples further apart than this are from before and after a time when nobody looked. */
const MAX_STEP_MS = 10_000;

const clock = (ms) => new Date(ms).toLocaleTimeString([], { hourCycle: 'h23' });
const rounded = (value) => number(Number(value.toPrecision(3)));

/** The next round number whose half is round, too. */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * unit >= value);
}

/** Splits the samples where a value is missing, so that an outage is a gap in the line. */
function runsOf(history, field) {
  const runs = [[]];
  for (const sample of history) {
    if (sample[field] === null || sample.atMs - runs.at(-1).at(-1)?.atMs > MAX_STEP_MS) runs.push([]);
    if (sample[field] !== null) runs.at(-1).push(sample);
  }
  return runs.filter((run) => run.length > 0);
}

function axes({ x, y, start, end, top, width }) {
  const step = [10, 15, 30, 60, 120, 300].find((seconds) => x(start + seconds * 1000) - x(start) > 80) * 1000;
  const times = [];
  for (let at = Math.ceil(start / step) * step; at <= end; at += step) if (x(at) < width - 26) times.push(at);
  return svg('g.axis',
    [0, top / 2, top].map((value) => [
      svg('line', { x1: PLOT.left, x2: width - PLOT.right, y1: y(value), y2: y(value) }),
      svg('text', { x: PLOT.left - 6, y: y(value) + 4, 'text-anchor': 'end' }, value >= 1000 ? `${value / 1000}k` : rounded(value)),
    ]),
    times.map((at) => svg('text', { x: x(at), y: PLOT.height - 4, 'text-anchor': 'middle' }, clock(at))));
}

function viewChanges(history, { x, y }) {
  const known = history.filter((sample) => sample.view !== null);
  return known.filter((sample, index) => index > 0 && sample.view !== known[index - 1].view).map((sample) =>
    svg('line.view-change', { x1: x(sample.atMs), x2: x(sample.atMs), y1: PLOT.top, y2: y(0) }));
}

/** One field of the history. `hoverMs` is the time under the pointer or null, and `onHover` gets the next one. */
export function lineChart({ title, unit, history: samples, field, width, hoverMs, onHover }) {
  const history = samples.map((sample) => ({ ...sample, atMs: Date.parse(sample.at) }));
  const runs = runsOf(history, field);
  const end = history.at(-1)?.atMs ?? Date.now();
  const start = Math.min(history[0]?.atMs ?? end, end - MIN_SPAN_MS);
  const top = roundUp(Math.max(1, ...runs.flat().map((sample) => sample[field])));
  const pixelsPerMs = (width - PLOT.left - PLOT.right) / (end - start);
  const x = (ms) => PLOT.left + (ms - start) * pixelsPerMs;
  const y = (value) => PLOT.top + (1 - value / top) * (PLOT.height - PLOT.top - PLOT.bottom);
  const line = (run) => run.map((sample) => `${x(sample.atMs).toFixed(1)},${y(sample[field]).toFixed(1)}`).join('L');
  const shown = (hoverMs !== null && history.find((sample) => sample.atMs >= hoverMs)) || history.at(-1);
  const value = shown?.[field] ?? null;
  const reading = value === null ? 'no data' : `${rounded(value)} ${unit}`;
  return h('figure.chart',
    h('figcaption', h('span', title), hoverMs !== null && shown && h('span.muted', clock(shown.atMs)), h('strong', reading)),
    svg('svg', {
      viewBox: `0 0 ${width} ${PLOT.height}`, role: 'img', 'aria-label': `${title} over time: ${reading}`,
      onpointermove: (event) => onHover(start + (event.offsetX - PLOT.left) / pixelsPerMs),
      onpointerleave: () => onHover(null),
    },
    axes({ x, y, start, end, top, width }),
    svg('g', viewChanges(history, { x, y })),
    svg('path.area', { d: runs.map((run) => `M${x(run[0].atMs)},${y(0)}L${line(run)}V${y(0)}Z`).join('') }),
    svg('path.line', { d: runs.map((run) => `M${line(run)}h0`).join('') }),
    value !== null && svg('circle.dot', { cx: x(shown.atMs), cy: y(value), r: 3 })));
}

const GLYPHS = { good: 'M-7 0l5 5 9-10', warn: 'M0-8v9M0 7v.1', bad: 'M0-8v9M0 7v.1', idle: 'M-6-6l12 12M6-6l-12 12' };
const NODE_RADIUS = 20;

/** Each replica draws its own half of a connection, because each reports only its own end. */
function halfLinks(nodes) {
  return nodes.flatMap((from) => nodes.filter((to) => to !== from).map((to) =>
    svg('line.link', {
      class: from.replica.reported?.connected_to.includes(to.replica.id) ? 'is-up' : null,
      x1: (from.x + to.x) / 2, y1: (from.y + to.y) / 2, x2: from.x, y2: from.y,
    })));
}

function node({ replica, x, y, isAbove, health, isPrimary }, termShare) {
  const ring = NODE_RADIUS + 6;
  const name = replica.name.length > 18 ? `${replica.name.slice(0, 17)}…` : replica.name;
  const labelY = isAbove ? -ring - 22 : ring + 17;
  return svg('g.node', { class: health.tone, transform: `translate(${x} ${y})` },
    svg('circle.halo', { r: ring + 3 }),
    isPrimary && svg('circle.term', { r: ring }),
    isPrimary && svg('circle.term-used', { r: ring, pathLength: 1, 'stroke-dasharray': `${termShare} 1`, transform: 'rotate(-90)' }),
    svg('circle.body', { r: NODE_RADIUS }),
    svg('path.glyph', { d: GLYPHS[health.tone] }),
    svg('text.name', { y: labelY }, name, isPrimary && svg('tspan.role', ' · primary')),
    svg('text.health', { y: labelY + 15 }, health.text));
}

/** The replicas on a ring. `healthOf` gives a replica's `tone` and `text`; `termShare` is from 0 to 1. */
export function topology({ replicas, primary, termShare, healthOf, width }) {
  const isSmall = replicas.length <= 4;
  const height = isSmall ? 256 : 360;
  const [radiusX, radiusY] = [Math.min(width / 2 - (isSmall ? 36 : 60), 180), isSmall ? 86 : 116];
  const nodes = replicas.map((replica, index) => {
    const angle = ((index - 0.5) / replicas.length) * 2 * Math.PI;
    const [x, y] = [width / 2 + radiusX * Math.sin(angle), height / 2 - radiusY * Math.cos(angle)];
    return { replica, x, y, isAbove: y < height / 2, health: healthOf(replica), isPrimary: replica.id === primary };
  });
  const label = nodes.map((each) => `${each.replica.name}${each.isPrimary ? ', primary' : ''}: ${each.health.text}`).join('. ');
  return svg('svg.topology', { viewBox: `0 0 ${width} ${height}`, role: 'img', 'aria-label': label },
    svg('g', halfLinks(nodes)), nodes.map((each) => node(each, termShare)));
}
