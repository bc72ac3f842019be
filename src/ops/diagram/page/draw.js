// Draws the visible part of a timeline, and the overview of all of it.

/** Heights from the top, in pixels. */
const ROWS = { band: 13, batch: 30, batchHeight: 20, lanes: 88, axis: 26 };
/** Bounds the work for a frame, however many messages are in flight. */
const MAX_DRAWN = 2500;
const OVERVIEW = { height: 28, binWidth: 4 };
const SHAPES = {
  prepared: 'M0-6l6 6-6 6-6-6z', decided: 'M0-6l6 6-6 6-6-6z', executed: 'M-4-4h8v8h-8z', epoch: 'M-5-7l12 7-12 7z',
  complains: 'M0-6l6 11h-12z', fault: 'M0-7l7 13h-14z', evidence: 'M0-7l7 13h-14z', violation: 'M0-9l9 16h-18z',
};
const CIRCLE = 'M-5 0a5 5 0 1 0 10 0a5 5 0 1 0-10 0';

/** Text cannot be measured before it is drawn, so labels are fitted by this estimate. */
const textWidth = (text) => text.length * 5.9;

/** Maps a timeline to pixels. `left` is the place on the axis at the edge of the lanes' names. */
function frameOf(timeline, { width, left, zoom }) {
  const gutter = gutterOf(width);
  const top = ROWS.lanes;
  const laneHeight = clamp(250 / timeline.lanes.size, 36, 50);
  const bottom = top + (timeline.lanes.size - 1) * laneHeight + 30;
  const right = left + (width - gutter) / zoom;
  return {
    width, gutter, top, bottom, left, right, zoom, height: bottom + ROWS.axis,
    x: (place) => Math.round((gutter + (place - left) * zoom) * 10) / 10,
    y: (lane) => top + timeline.lanes.get(lane).index * laneHeight,
    shows: (span) => span.right >= left - 120 && span.left <= right,
  };
}

const gutterOf = (width) => (width < 520 ? 72 : 96);

function drawBands(timeline, { x, shows, gutter, bottom }) {
  let taken = -Infinity;
  return timeline.bands.filter(shows).map((band) => {
    const [left, right] = [x(band.left) - 8, x(band.right) + 8];
    const labelX = Math.max(left, gutter, taken) + 6;
    const hasLabel = labelX < right;
    if (hasLabel) taken = labelX + textWidth(band.label) + 12;
    return svg('g.band', { class: `kind-${band.kind}` },
      svg('rect', { x: left, width: right - left, y: 0, height: band.kind === 'checkpoint' ? ROWS.band + 4 : bottom, rx: 4 }),
      hasLabel && svg('text', { x: labelX, y: ROWS.band }, band.label));
  });
}

function drawBatch(batch, { x, y, gutter }) {
  const [left, right] = [Math.max(x(batch.left), gutter + 4), x(batch.right)];
  const stretch = batch.proposal && svg('line.leads', { x1: x(batch.left), x2: right, y1: y(batch.proposal.from), y2: y(batch.proposal.from) });
  if (batch.row < 0) return stretch;
  const top = ROWS.batch + batch.row * ROWS.batchHeight;
  const title = `Batch ${number(batch.seq)}`;
  const notes = [batch.hasConflict && 'conflicting digests', `view ${batch.view}`, batch.isRepeated ? 'proposed again by the new-view' : batch.proposal?.detail,
    batch.decidedAfterUs !== null && `decided in ${duration(batch.decidedAfterUs)}`].filter(Boolean);
  while (notes.length > 0 && textWidth([title, ...notes].join(' · ')) > right - left) notes.pop();
  return svg('g.batch', { class: batch.hasConflict ? 'has-conflict' : null }, stretch,
    batch.row > 0 && svg('text.title', { x: x(batch.left) - 4, y: top + 14, 'text-anchor': 'end' }, number(batch.seq)),
    batch.row === 0 && textWidth(title) < right - left && svg('text.title', { x: left, y: top - 3 }, title, svg('tspan', notes.map((note) => ` · ${note}`).join(''))),
    batch.phases.map(({ kind, ...phase }) => {
      const [from, to] = [x(phase.left), x(phase.right)];
      const start = Math.max(from, gutter);
      return svg('g.phase', { class: `kind-${kind}` },
        svg('rect', { x: from, width: Math.max(1, to - from - 1), y: top + 2, height: 17, rx: 3 }),
        textWidth(kind) < to - start + 2 && svg('text', { x: (start + to) / 2, y: top + 14 }, kind));
    }));
}

function drawArrow(item, { x, y }, lost) {
  const [x1, y1, x2, y2] = [x(item.left), y(item.data.from), x(item.right), y(item.data.to)];
  const length = Math.hypot(x2 - x1, y2 - y1) || 1;
  const [dx, dy] = [(x2 - x1) / length, (y2 - y1) / length];
  const at = (along, across = 0) => `${(x1 + dx * along - dy * across).toFixed(1)} ${(y1 + dy * along + dx * across).toFixed(1)}`;
  const end = lost ? length - Math.min(20, length / 3) : length - 2;
  return [
    svg('path.hit', { d: `M${at(0)}L${at(end)}` }),
    svg('path.shaft', { d: `M${at(0)}L${at(lost ? end : end - 5)}` }),
    lost ? svg('path.cross', { d: `M${at(end - 3, -3)}L${at(end + 3, 3)}M${at(end - 3, 3)}L${at(end + 3, -3)}` })
      : svg('path.head', { d: `M${at(end)}L${at(end - 7, 2.8)}L${at(end - 7, -2.8)}z` }),
  ];
}

function drawMark({ kind, data, left }, { x, y, top, bottom }) {
  const transform = `translate(${x(left)} ${data.lane === null ? top - 12 : y(data.lane)})`;
  return [
    (data.lane === null || kind === 'violation') && svg('line.rule', { x1: x(left), x2: x(left), y1: top - 12, y2: bottom }),
    svg('circle.hit', { r: 8, transform }),
    svg('path.shape', { d: SHAPES[kind] ?? CIRCLE, transform }),
  ];
}

function drawItems(timeline, frame, { selected, quorum, isLive }) {
  const related = new Set([...quorum?.arrows ?? [], quorum?.mark]);
  // A much delayed message with neither end in sight would only be a stray line.
  const passesBy = (item) => item.left < frame.left && item.right > frame.right && item !== selected && !related.has(item);
  const shown = timeline.items.filter((item) => frame.shows(item) && !passesBy(item)).slice(-MAX_DRAWN);
  const hasFocus = selected && (selected.isArrow || quorum.arrows.length > 0);
  const layer = (item) => (item.isArrow ? 0 : 3) + (item === selected ? 2 : Number(related.has(item)));
  return shown.sort((a, b) => layer(a) - layer(b)).map((item) => {
    const lost = isLost(item, timeline, isLive);
    const emphasis = item === selected ? 'is-selected' : related.has(item) ? 'is-related' : hasFocus && 'is-dimmed';
    const classes = [`kind-${item.kind}`, emphasis, lost && 'is-lost', isHearsay(item, timeline) && 'is-hearsay', item.isDissent && 'is-dissent'].filter(Boolean).join(' ');
    return svg(item.isArrow ? 'g.arrow' : 'g.mark', { class: classes, 'data-id': item.id },
      svg('title', LESSONS[item.kind].title), item.isArrow ? drawArrow(item, frame, lost) : drawMark(item, frame));
  });
}

/** Labels of incidents. Of those that would overlap on a lane, the first is drawn; a violation always is. */
function drawIncidents(timeline, { x, y, top, shows, width }) {
  const taken = new Map();
  return timeline.incidents.filter(shows).map(({ kind, data, left }) => {
    const text = kind === 'violation' ? 'Violation' : shorten(data.text || LESSONS[kind].title, 38);
    if (x(left) < (taken.get(data.lane) ?? -Infinity) && kind !== 'violation') return null;
    const isFlipped = x(left) + textWidth(text) > width - 16;
    taken.set(data.lane, x(left) + textWidth(text) + 16);
    return svg('text.incident', {
      class: `kind-${kind}`, x: x(left) + (isFlipped ? -10 : 10), y: data.lane === null ? top - 8 : y(data.lane) + 17, 'text-anchor': isFlipped ? 'end' : null,
    }, text);
  });
}

function drawPauses(timeline, { x, shows, top, bottom, zoom }) {
  return timeline.pauses.filter(shows).map((pause) => {
    const middle = x((pause.left + pause.right) / 2);
    return svg('g.pause',
      svg('rect', { x: middle - 5 * zoom, width: 10 * zoom, y: top - 12, height: bottom - top - 2, rx: 3 }),
      zoom > 0.6 && svg('text', { x: middle, y: bottom - 3 }, `+${duration(pause.us)}`));
  });
}

function drawAxis(timeline, { x, left, right, zoom, bottom, gutter, width }, formatTime) {
  const spacing = 170 / zoom;
  const ticks = [];
  let taken = gutter;
  for (let place = Math.floor(left / spacing) * spacing; place < right; place += spacing) {
    const point = timeline.pointAt(place);
    const at = x(point.x);
    if (at - 44 < taken || at + 44 > width) continue;
    taken = at + 44;
    ticks.push(svg('line', { x1: at, x2: at, y1: bottom + 4, y2: bottom + 9 }), svg('text', { x: at, y: bottom + 22, 'text-anchor': 'middle' }, formatTime(point.us)));
  }
  return svg('g.axis', svg('line', { x1: gutter, x2: width, y1: bottom + 4, y2: bottom + 4 }), ticks);
}

function drawLaneNames(timeline, { y, gutter, height, right }) {
  const primary = timeline.viewStarts.filter(({ left }) => left < right).map(({ data }) => timeline.primaryOf(data)).findLast(Boolean);
  const room = Math.floor(gutter / 6.8);
  return svg('g.names', svg('rect', { width: gutter, height }), [...timeline.lanes.values()].map(({ id, name, note }) => {
    const notes = [id === primary && ['role', 'primary'], note && ['note', note.replace('byzantine: ', '')]].filter(Boolean);
    const top = y(id) + 4 - 6 * notes.length;
    return svg('g', svg('title', note ? `${name}, ${note}` : name), svg('text.name', { x: 4, y: top }, shorten(name, room)),
      notes.map(([style, text], index) => svg('text', { class: style, x: 4, y: top + 12 * (index + 1) }, shorten(text, room + 2))));
  }));
}

function drawScene(timeline, frame, options) {
  return svg('svg', { viewBox: `0 0 ${frame.width} ${frame.height}`, height: frame.height, 'aria-hidden': 'true' },
    svg('g.moving', drawBands(timeline, frame), drawPauses(timeline, frame)),
    [...timeline.lanes.keys()].map((id) => svg('line.lane', { x1: frame.gutter, x2: frame.width, y1: frame.y(id), y2: frame.y(id) })),
    svg('g.moving',
      timeline.batches.filter(frame.shows).map((batch) => drawBatch(batch, frame)),
      drawItems(timeline, frame, options),
      drawIncidents(timeline, frame)),
    drawAxis(timeline, frame, options.formatTime),
    drawLaneNames(timeline, frame));
}

/** The whole timeline in real time, which shows the outages that the warped axis hides. */
function drawOverview(timeline, frame) {
  const { height, binWidth } = OVERVIEW;
  const x = (us) => ((us - timeline.startUs) / (timeline.endUs - timeline.startUs || 1)) * (frame.width - binWidth);
  const counts = new Uint32Array(Math.ceil(frame.width / binWidth));
  for (const { us } of timeline.points) counts[Math.floor(x(us) / binWidth)] += 1;
  const most = Math.max(...counts);
  const bars = Array.from(counts, (count, bin) => (count ? `M${bin * binWidth} ${height}v${-2 - Math.sqrt(count / most) * (height - 14)}h${binWidth - 1}V${height}z` : ''));
  const pins = [...timeline.bands.filter(({ kind }) => kind !== 'checkpoint'), ...timeline.incidents];
  const [from, to] = [frame.left, frame.right].map((place) => x(timeline.pointAt(place).us));
  return svg('svg', { viewBox: `0 0 ${frame.width} ${height}`, height, 'aria-hidden': 'true' },
    svg('path.bars', { d: bars.join('') }),
    [...groupBy(pins, ({ kind }) => kind)].map(([kind, list]) => svg('path.pin', {
      class: `kind-${kind}`, d: list.map(({ left }) => `M${x(timeline.pointAt(left).us) + 2} 9l-4-8h8zV${height}`).join(''),
    })),
    svg('rect.window', { x: Math.min(from, frame.width - 7), width: Math.max(6, to - from), y: 1, height: height - 2, rx: 2 }));
}
