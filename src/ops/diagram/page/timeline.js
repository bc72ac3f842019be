// Places the arrows and marks of a trace on the time axis, and groups them into batches and bands.
//
// A batch takes milliseconds, and the pauses between batches are far longer. So the axis keeps the order of events, but
// not their distance: each event gets some room, each message a visible slope, and each pause the same small width.
//
// Live, a replica can report anything. All of it is drawn, but a batch, a view or a band needs `weak` (f + 1)
// replicas that say that they took part, and primaries follow from the members. A simulation's trace is the truth.

const PHASES = ['request', 'pre-prepare', 'prepare', 'commit', 'reply'];
const VOTES = ['pre-prepare', 'prepare', 'commit'];
const ARROW_KINDS = [...PHASES, 'checkpoint', 'complaint', 'view-change', 'new-view', 'fetch'];
/** The arrows that a mark is shown and hidden with. */
const MARK_FOLLOWS = { prepared: 'prepare', decided: 'commit', executed: 'reply', stable: 'checkpoint', complains: 'complaint' };
/** Marks that have a label in the diagram and a pin in the overview. */
const INCIDENTS = ['fault', 'heal', 'evidence', 'transfer', 'violation'];
/** Events with the same time are ordered as they cause each other. */
const CAUSAL_ORDER = ['fault', 'heal', 'request', 'complains', 'complaint', 'view-change', 'new-view', 'entered-view', 'pre-prepare',
  'prepare', 'prepared', 'commit', 'decided', 'executed', 'reply', 'checkpoint', 'stable', 'epoch', 'fetch', 'transfer', 'evidence', 'violation'];

/** Widths in pixels, without zoom. A flight is the least width of an arrow. */
const WIDTH = { event: 2, mark: 13, pause: 44, flight: 34, bandGap: 260, number: 44 };
const FLIGHTS = { request: 46, 'pre-prepare': 66, prepare: 44, commit: 40, 'new-view': 56, 'view-change': 48 };
const flightOf = (kind) => FLIGHTS[kind] ?? WIDTH.flight;

/** The index of the first element for which `isReached` holds. It must hold for all later ones. */
function bisect(list, isReached) {
  let [low, high] = [0, list.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isReached(list[middle])) high = middle;
    else low = middle + 1;
  }
  return low;
}

function groupBy(list, keyOf) {
  const groups = new Map();
  for (const each of list) {
    const key = keyOf(each);
    if (groups.has(key)) groups.get(key).push(each);
    else if (key != null) groups.set(key, [each]);
  }
  return groups;
}

/** The lane that says that it did this itself. An arrow that only its receiver reports has none. */
const authorOf = ({ isArrow, data }) => (isArrow ? (data.sent_us == null ? null : data.from) : data.lane);
const countAuthors = (items) => groupBy(items, authorOf).size;
const viewOf = ({ epoch, view }) => `${epoch}/${view}`;

class Timeline {
  /** Each item is an arrow or a mark (`data`), from `left` to `right` on the axis. */
  constructor(lanes, arrows, marks, { weak = 1, primaryOf } = {}) {
    this.lanes = new Map(lanes.map((lane, index) => [lane.id, { ...lane, index }]));
    const wrap = (data, isArrow) => ({ id: `${isArrow ? 'a' : 'm'}${data.id}`, kind: data.kind, data, isArrow, left: null, right: null, batch: null });
    this.items = [
      ...arrows.filter(({ from, to }) => this.lanes.has(from) && this.lanes.has(to)).map((arrow) => wrap(arrow, true)),
      ...marks.filter(({ lane }) => lane === null || this.lanes.has(lane)).map((mark) => wrap(mark, false)),
    ];
    this.points = pointsOf(this.items);
    this.pauses = placePoints(this.points);
    this.items.sort((a, b) => a.left - b.left);
    this.width = (this.points.at(-1)?.x ?? 0) + WIDTH.pause;
    this.primaryOf = primaryOf ?? primariesByFirstLead(this.items);
    this.viewStarts = viewStartsOf(this.items, weak);
    this.batches = batchesOf(this, weak);
    this.bands = bandsOf(this.items, weak);
    this.viewChanges = this.bands.filter(({ kind }) => kind === 'view-change');
    this.incidents = this.items.filter(({ kind }) => INCIDENTS.includes(kind));
    [this.startUs, this.endUs] = [this.points[0]?.us ?? 0, this.points.at(-1)?.us ?? 0];
  }

  nameOf(lane) {
    return this.lanes.get(lane)?.name ?? 'All replicas';
  }

  #firstPoint(isReached) {
    return this.points[Math.min(bisect(this.points, isReached), this.points.length - 1)] ?? { x: 0, us: 0 };
  }

  pointAt(x) {
    return this.#firstPoint((point) => point.x >= x);
  }

  xAt(us) {
    return this.#firstPoint((point) => point.us >= us).x;
  }
}

/** The known ends of all arrows, and all marks, in the order of time. */
function pointsOf(items) {
  const points = [];
  for (const item of items) {
    const { data } = item;
    const rank = 2 * CAUSAL_ORDER.indexOf(item.kind);
    if (!item.isArrow) points.push({ item, us: data.at_us, rank, lane: data.lane, role: 'mark', x: 0 });
    if (data.sent_us != null) points.push({ item, us: data.sent_us, rank, lane: data.from, role: 'send', x: 0 });
    if (data.received_us != null) points.push({ item, us: data.received_us, rank: rank + 1, lane: data.to, role: 'receive', x: 0 });
  }
  return points.sort((a, b) => a.us - b.us || a.rank - b.rank);
}

/** A pause is much longer than the usual time between two events. */
function shortestPause(points) {
  const steps = points.slice(1, 4000).map((point, index) => point.us - points[index].us).filter((step) => step > 0).sort((a, b) => a - b);
  return Math.max(10_000, 30 * (steps[steps.length >> 1] ?? 0));
}

/** Gives each point and item its place, and returns the pauses. */
function placePoints(points) {
  const [pauses, lastMarks, pauseUs] = [[], new Map(), shortestPause(points)];
  let [previous, x, reach] = [null, WIDTH.pause, 0];
  for (const point of points) {
    const { item, role, lane } = point;
    const flight = flightOf(item.kind);
    let floor = 0;
    if (previous && point.us - previous.us >= pauseUs) {
      const left = Math.max(x, reach);
      floor = x = left + WIDTH.pause;
      pauses.push({ left, right: x, us: point.us - previous.us });
    }
    const isBroadcast = role === 'send' && previous?.rank === point.rank && previous.lane === lane && previous.us === point.us;
    if (!isBroadcast) x += WIDTH.event;
    if (role === 'mark') {
      x = Math.max(x, (lastMarks.get(lane) ?? 0) + WIDTH.mark);
      lastMarks.set(lane, x);
      [item.left, item.right] = [x, x];
    } else if (role === 'send') {
      [item.left, item.right] = [x, x + flight];
      if (item.data.received_us == null) reach = Math.max(reach, item.right);
    } else {
      x = Math.max(x, (item.left ?? floor) + flight);
      [item.left, item.right] = [item.left ?? x - flight, x];
    }
    point.x = x;
    previous = point;
  }
  return pauses;
}

/** The first proposal or new-view of each view shows its primary. Other replicas may pass on later ones. */
function primariesByFirstLead(items) {
  const leads = groupBy(items, ({ kind, data }) => (kind === 'pre-prepare' || kind === 'new-view' ? viewOf(data) : null));
  return (data) => leads.get(viewOf(data))?.[0].data.from;
}

/** The first item of each view in which enough replicas have worked. */
function viewStartsOf(items, weak) {
  const views = groupBy(items, ({ kind, data }) => ([...VOTES, 'new-view', 'entered-view'].includes(kind) ? viewOf(data) : null));
  return [...views.values()].filter((list) => countAuthors(list) >= weak).map(([first]) => first);
}

/** One batch for each attempt to order a sequence number: a view change may need a second one. */
function batchesOf(timeline, weak) {
  const { items } = timeline;
  const votes = groupBy(items, ({ kind, data }) => (VOTES.includes(kind) && data.seq != null ? `${viewOf(data)}/${data.seq}` : null));
  const batches = [...votes.values()].filter((list) => countAuthors(list) >= weak).map((list) => ({ seq: list[0].data.seq, view: list[0].data.view, left: list[0].left, items: list }));
  const attempts = groupBy(batches, ({ seq }) => seq);
  for (const list of attempts.values()) list.forEach((batch, index) => (batch.attempt = index));
  for (const item of items) {
    if (!['request', 'reply', 'prepared', 'decided', 'executed'].includes(item.kind)) continue;
    const list = attempts.get(item.data.seq);
    (list?.findLast(({ left }) => left <= item.left) ?? list?.[0])?.items.push(item);
  }
  for (const batch of batches) describeBatch(batch, timeline);
  assignRows(batches.sort((a, b) => a.left - b.left));
  return batches;
}

/** A phase lasts from its first message to the first one of the next phase. Slower replicas are still in it then. */
function describeBatch(batch, timeline) {
  const byKind = groupBy(batch.items, ({ kind }) => kind);
  const firsts = PHASES.map((kind) => byKind.get(kind)?.[0]).filter((item) => item && (VOTES.includes(item.kind) || item.kind === 'request' || item.left > batch.left));
  const phases = firsts.filter((item, index) => firsts.slice(index + 1).every(({ left }) => left > item.left));
  batch.phases = phases.map(({ kind, left, right }, index) => ({ kind, left, right: phases[index + 1]?.left ?? Math.min(right, left + 2 * flightOf(kind)) }));
  // A request may have waited during many earlier batches.
  const [first] = batch.phases;
  if (first.kind === 'request') first.left = Math.max(first.left, first.right - 2 * FLIGHTS.request);
  [batch.left, batch.right] = [first.left, batch.phases.at(-1).right];
  batch.proposal = byKind.get('pre-prepare')?.find(({ data }) => data.from === timeline.primaryOf(data))?.data ?? null;
  batch.isRepeated = batch.proposal === null && batch.attempt > 0;
  batch.isExecuted = byKind.has('executed') || byKind.has('reply');
  const decided = byKind.get('decided')?.[0].data.at_us;
  batch.decidedAfterUs = decided != null && batch.proposal?.sent_us != null ? Math.max(0, decided - batch.proposal.sent_us) : null;
  const votes = batch.items.filter((item) => VOTES.includes(item.kind) && authorOf(item) !== null);
  const digests = [...groupBy(votes, ({ data }) => data.digest).values()].sort((a, b) => countAuthors(b) - countAuthors(a));
  batch.hasConflict = digests.length > 1;
  for (const item of digests.slice(1).flat()) item.isDissent = true;
  for (const item of batch.items) item.batch = batch;
}

/** Labels that overlap go into different rows. The second has its number in front. Those that fit into neither get the row -1. */
function assignRows(spans) {
  const ends = [-Infinity, -Infinity];
  for (const span of spans) {
    span.row = ends.findIndex((end, row) => end + row * WIDTH.number <= span.left);
    if (span.row >= 0) ends[span.row] = span.right;
  }
}

function bandKey({ kind, data }) {
  if (['complaint', 'complains', 'view-change', 'new-view', 'entered-view'].includes(kind)) return `view/${data.epoch}/${data.view}`;
  if (kind === 'checkpoint' || kind === 'stable') return `checkpoint/${data.seq}`;
  return kind === 'epoch' ? `epoch/${data.epoch}` : null;
}

/** Splits items where they are far apart, so that a late replica or a delayed message does not stretch a band. */
function runsOf(items) {
  const runs = [];
  for (const item of items) {
    const run = runs.at(-1);
    const right = Math.min(item.right, item.left + 2 * flightOf(item.kind));
    if (run && item.left - run.right < WIDTH.bandGap) {
      run.items.push(item);
      run.right = Math.max(run.right, right);
    } else {
      runs.push({ left: item.left, right, items: [item] });
    }
  }
  return runs;
}

/** View changes, checkpoints and the starts of epochs. */
function bandsOf(items, weak) {
  return [...groupBy(items, bandKey)].filter(([, group]) => countAuthors(group) >= weak).flatMap(([key, group]) => {
    const { view, seq, epoch } = group[0].data;
    const runs = runsOf(group);
    if (key.startsWith('checkpoint')) return { ...runs[0], key, kind: 'checkpoint', label: `Checkpoint ${number(seq)}` };
    if (key.startsWith('epoch')) return { ...runs[0], key, kind: 'epoch', label: `Epoch ${epoch} starts` };
    const runWith = (kind) => runs.find((run) => run.items.some((item) => item.kind === kind));
    // An epoch starts in view 0 without a view change, and one replica alone can cause none.
    const movers = group.filter(({ kind }) => kind !== 'complaint' && kind !== 'complains');
    const run = view > 0 && countAuthors(group) > 1 && countAuthors(movers) >= weak && (runWith('view-change') ?? runWith('new-view') ?? runWith('entered-view'));
    return run ? { ...run, key, kind: 'view-change', label: `View change to view ${view}` } : [];
  }).sort((a, b) => a.left - b.left);
}
