// The space-time diagram with its controls, for the console and for the file of `quorate-sim --html`.

/** A live diagram keeps this many of the latest arrows and marks. Each lane has an equal share, so a flood displaces no other lane. */
const MAX_LIVE = { arrows: 20_000, marks: 10_000 };
/** Following live, the diagram stays this long on a view change, unless that is older than `RECENT_US`. */
const HOLD_MS = 6000;
const RECENT_US = 15e6;
const ZOOM = { min: 0.2, max: 4, step: 1.4 };
const KEYS_HELP = 'Arrow keys: previous or next message. Page Up, Page Down: batch. Plus, minus: zoom. Escape: clear the selection.';

class Diagram {
  #arrows = new Map();
  #marks = new Map();
  #lanes = [];
  /** What the timeline is built from. While the diagram is paused, new messages do not enter it. */
  #shown = { lanes: [], arrows: [], marks: [] };
  #timeline = new Timeline([], [], []);
  #hiddenKinds = new Set();
  #viewport = { width: 800, left: 0, zoom: 1 };
  #selected = null;
  #quorums = null;
  /** For each epoch of a live cluster, the lanes of its first views' primaries. Later views repeat them. */
  #primaries = new Map();
  /** The members of each epoch of a simulation. Its lanes include the replicas of all epochs. */
  #members = new Map();
  #hold = null;
  #trace = null;
  #wallOffsetUs = null;
  #isLive;
  #isFollowing;
  #parts;

  constructor({ isLive, title, tag, signal }) {
    this.#isLive = this.#isFollowing = isLive;
    const parts = this.#parts = {
      status: h('span.status'),
      toolbar: h('div.toolbar'),
      scene: h('div.scene', { tabindex: 0, role: 'application', 'aria-label': `Space-time diagram. ${KEYS_HELP}` }),
      overview: h('div.overview', { tabindex: 0, role: 'slider', 'aria-label': 'Position in time', 'aria-valuemin': 0, 'aria-valuemax': 100 }),
      range: h('p.range.caption'),
      filters: h('div.filters', { role: 'group', 'aria-label': 'Kinds of messages to show' }),
      inspector: h('section.card.inspector', { 'aria-label': 'Explanation', 'aria-live': 'polite' }),
    };
    this.element = h('div.stack',
      h('section.card.diagram', { class: isLive ? 'reported' : null, 'aria-label': title },
        h('header', h('h2', title), parts.status, tag), parts.toolbar, parts.scene, parts.overview, parts.range, parts.filters),
      parts.inspector,
      h('p.caption', `${isLive ? '×: only the sender reports the message. Faint: only the receiver does.' : '×: the message was lost, or in flight when the run ended.'} Red arrow: a vote for a conflicting digest. Time is not to scale: events keep their order, and grey bars stand for pauses. Drag to move. ${KEYS_HELP}`));
    this.#bindScene(parts.scene);
    this.#bindOverview(parts.overview);
    const observer = new ResizeObserver(() => requestAnimationFrame(() => this.#resize()));
    observer.observe(parts.scene);
    signal?.addEventListener('abort', () => observer.disconnect());
  }

  /** What the console has verified about a live cluster. Without this, the quorums follow from the number of replicas (M-2). */
  setMembers({ epoch, quorum, faults, primaries }) {
    this.#quorums = { quorum, faults };
    this.#primaries.set(epoch, primaries.map((id) => `r${id}`));
  }

  /** Adds the new and changed arrows and marks of a trace. */
  add(trace) {
    this.#trace = trace;
    this.#lanes = trace.lanes;
    this.#wallOffsetUs ??= Date.now() * 1000 - trace.now_us;
    for (const [name, store] of [['arrows', this.#arrows], ['marks', this.#marks]]) {
      for (const each of trace[name]) store.set(each.id, each);
      if (this.#isLive) keepLatest(store, Math.ceil(MAX_LIVE[name] / trace.lanes.length));
    }
    this.#viewport.width = this.#parts.scene.clientWidth || this.#viewport.width;
    if (this.#isFollowing) this.#follow();
    else if (!this.#isLive) this.#showRun();
  }

  get #span() {
    const { width, zoom } = this.#viewport;
    return (width - gutterOf(width)) / zoom;
  }

  get #centre() {
    return this.#viewport.left + this.#span / 2;
  }

  get #violation() {
    return this.#timeline.incidents.find(({ kind }) => kind === 'violation');
  }

  #takeSnapshot() {
    this.#shown = { lanes: this.#lanes, arrows: [...this.#arrows.values()], marks: [...this.#marks.values()] };
    this.#rebuild();
  }

  #rebuild() {
    const { lanes, arrows, marks } = this.#shown;
    const isShown = ({ kind }) => Object.hasOwn(LESSONS, kind) && !this.#hiddenKinds.has(MARK_FOLLOWS[kind] ?? kind);
    const trust = { weak: this.#sizes().weak, primaryOf: ({ epoch, view }) => this.#primaries.get(epoch)?.at(view % this.#primaries.get(epoch).length) };
    this.#timeline = new Timeline(lanes, arrows.filter(isShown), marks.filter(isShown), this.#isLive ? trust : {});
    this.#selected &&= this.#timeline.items.find(({ id }) => id === this.#selected.id) ?? null;
  }

  #showRun() {
    this.#takeSnapshot();
    for (const [epoch, votes] of groupBy(this.#shown.arrows, (arrow) => (VOTES.includes(arrow.kind) ? arrow.epoch : null))) {
      this.#members.set(epoch, new Set(votes.flatMap(({ from, to }) => [from, to])));
    }
    this.#viewport.zoom = clamp(this.#span / this.#timeline.width, 1, ZOOM.max);
    if (this.#violation) this.#showViolation();
    else this.#moveTo((this.#timeline.batches[0]?.left ?? 0) - 24);
  }

  #showViolation() {
    this.#selected = this.#violation;
    this.#moveTo(Math.max(0, this.#selected.left - 0.85 * this.#span));
  }

  /** Shows the latest complete batches. A view change is over in milliseconds, so the diagram lingers on it. */
  #follow() {
    const previous = this.#timeline.pointAt(this.#viewport.left);
    const indent = previous.x - this.#viewport.left;
    this.#takeSnapshot();
    const timeline = this.#timeline;
    const change = timeline.viewChanges.at(-1);
    if (change && change.key !== this.#hold?.key && this.#trace.now_us - timeline.pointAt(change.right).us < RECENT_US) {
      this.#hold = { key: change.key, label: change.label, until: performance.now() + HOLD_MS };
    }
    const held = this.#isHolding() && timeline.viewChanges.find(({ key }) => key === this.#hold.key);
    // The last messages of the newest batch are usually not reported yet.
    const newest = timeline.batches.findLast((batch) => batch.isExecuted && this.#trace.now_us - timeline.pointAt(batch.right).us > 300_000);
    const isCurrent = newest && timeline.endUs - timeline.pointAt(newest.right).us < 1e6;
    const end = isCurrent ? Math.min(Math.max(...newest.items.map(({ right }) => right)), newest.right + 120) + 16 : timeline.width;
    this.#moveTo(held ? this.#leftFor(held) : end - this.#span);
    this.#slideIn((this.#viewport.left - timeline.xAt(previous.us) + indent) * this.#viewport.zoom);
  }

  #isHolding() {
    return this.#hold !== null && performance.now() < this.#hold.until;
  }

  #slideIn(pixels) {
    if (pixels < 20 || matchMedia('(prefers-reduced-motion: reduce)').matches) return;
    const start = { transform: `translateX(${Math.min(pixels, 60)}px)`, opacity: pixels > 60 ? 0.3 : 1, offset: 0 };
    for (const layer of this.#parts.scene.querySelectorAll('.moving')) layer.animate([start], { duration: 350, easing: 'ease-out' });
  }

  #setFollowing(isFollowing) {
    this.#isFollowing = isFollowing;
    if (!isFollowing) return this.#draw();
    this.#selected = null;
    if (this.#hold) this.#hold.until = 0;
    if (this.#trace) this.#follow();
  }

  /** Centres a span, or shows its start if it does not fit. */
  #leftFor({ left, right }) {
    return Math.min(left - 32, (left + right - this.#span) / 2);
  }

  #moveTo(left) {
    this.#viewport.left = clamp(left, -this.#span / 2, Math.max(0, this.#timeline.width - this.#span / 2));
    this.#draw();
  }

  /** A move by the user, which pauses the diagram. */
  #browseTo(left) {
    this.#isFollowing = false;
    this.#moveTo(left);
  }

  /** The next of `spans` in `direction`, which is 1 or -1. */
  #neighbour(spans, direction) {
    const isBeyond = (span) => direction * (this.#leftFor(span) - this.#viewport.left) > 1;
    return direction > 0 ? spans.find(isBeyond) : spans.findLast(isBeyond);
  }

  #step(spans, direction) {
    const span = this.#neighbour(spans, direction);
    if (!span) return;
    this.#selected = null;
    this.#browseTo(this.#leftFor(span));
  }

  #zoomBy(factor) {
    const centre = this.#centre;
    this.#viewport.zoom = clamp(this.#viewport.zoom * factor, ZOOM.min, ZOOM.max);
    this.#moveTo(centre - this.#span / 2);
  }

  #resize() {
    const width = this.#parts.scene.clientWidth;
    if (width === 0) return;
    const centre = this.#centre;
    this.#viewport.width = width;
    this.#moveTo(centre - this.#span / 2);
  }

  #toggleKind(kind) {
    const { us } = this.#timeline.pointAt(this.#centre);
    if (!this.#hiddenKinds.delete(kind)) this.#hiddenKinds.add(kind);
    this.#rebuild();
    this.#moveTo(this.#timeline.xAt(us) - this.#span / 2);
  }

  #select(item) {
    this.#selected = item ?? null;
    if (item) this.#isFollowing = false;
    this.#draw();
  }

  #selectNext(direction) {
    const { items } = this.#timeline;
    const { left } = this.#viewport;
    const index = this.#selected ? items.indexOf(this.#selected) + direction : bisect(items, (item) => item.left >= left);
    const item = items[clamp(index, 0, items.length - 1)];
    if (!item) return;
    this.#selected = item;
    const isInView = item.left >= left && Math.min(item.right, item.left + this.#span / 2) <= left + this.#span;
    this.#browseTo(isInView ? left : item.left - this.#span / 3);
  }

  #bindScene(scene) {
    const toEnd = () => this.#browseTo(this.#timeline.width - this.#span);
    scene.onkeydown = keyHandler({
      ArrowRight: () => this.#selectNext(1), ArrowLeft: () => this.#selectNext(-1),
      ArrowDown: () => this.#selectNext(1), ArrowUp: () => this.#selectNext(-1),
      PageDown: () => this.#step(this.#timeline.batches, 1), PageUp: () => this.#step(this.#timeline.batches, -1),
      Home: () => this.#browseTo(0), End: toEnd,
      '+': () => this.#zoomBy(ZOOM.step), '=': () => this.#zoomBy(ZOOM.step), '-': () => this.#zoomBy(1 / ZOOM.step),
      Escape: () => this.#select(null),
      ' ': () => this.#isLive && this.#setFollowing(!this.#isFollowing),
    });
    let drag = null;
    scene.onpointerdown = (event) => {
      if (event.button !== 0) return;
      drag = { x: event.clientX, left: this.#viewport.left, id: event.target.closest('[data-id]')?.dataset.id, hasMoved: false };
      scene.setPointerCapture(event.pointerId);
    };
    scene.onpointermove = ({ clientX }) => {
      if (drag && (drag.hasMoved ||= Math.abs(clientX - drag.x) > 4)) this.#browseTo(drag.left - (clientX - drag.x) / this.#viewport.zoom);
    };
    scene.onpointerup = () => drag && !drag.hasMoved && this.#select(this.#timeline.items.find(({ id }) => id === drag.id));
    scene.onlostpointercapture = () => (drag = null);
    // Vertical scrolling stays with the page.
    scene.addEventListener('wheel', (event) => {
      const sideways = event.shiftKey ? event.deltaX || event.deltaY : Math.abs(event.deltaX) > Math.abs(event.deltaY) && event.deltaX;
      if (event.ctrlKey) this.#zoomBy(Math.exp(-clamp(event.deltaY, -30, 30) / 100));
      else if (sideways) this.#browseTo(this.#viewport.left + sideways / this.#viewport.zoom);
      else return;
      event.preventDefault();
    }, { passive: false });
  }

  #bindOverview(overview) {
    const seek = ({ clientX }) => {
      const { left, width } = overview.getBoundingClientRect();
      const { startUs, endUs } = this.#timeline;
      this.#browseTo(this.#timeline.xAt(startUs + ((clientX - left) / width) * (endUs - startUs)) - this.#span / 2);
    };
    overview.onpointerdown = (event) => {
      overview.setPointerCapture(event.pointerId);
      seek(event);
    };
    overview.onpointermove = (event) => overview.hasPointerCapture(event.pointerId) && seek(event);
    const moveBy = (distance) => this.#browseTo(this.#viewport.left + distance);
    overview.onkeydown = keyHandler({
      ArrowRight: () => moveBy(this.#span / 2), ArrowLeft: () => moveBy(-this.#span / 2),
      PageDown: () => moveBy(this.#timeline.width / 10), PageUp: () => moveBy(-this.#timeline.width / 10),
      Home: () => this.#browseTo(0), End: () => this.#browseTo(this.#timeline.width - this.#span),
    });
  }

  #formatTime = (us) => {
    if (!this.#isLive) return `${(us / 1e6).toFixed(4)} s`;
    const wallUs = us + this.#wallOffsetUs;
    const fraction = String(Math.floor((wallUs % 1e6) / 100)).padStart(4, '0');
    return `${new Date(wallUs / 1000).toTimeString().slice(0, 8)}.${fraction}`;
  };

  #sizes() {
    if (this.#quorums) return { quorum: this.#quorums.quorum, weak: this.#quorums.faults + 1 };
    const { epoch } = (this.#selected ?? this.#timeline.pointAt(this.#centre).item)?.data ?? {};
    const replicas = Math.max(4, this.#members.get(epoch)?.size ?? this.#lanes.filter(({ kind }) => kind === 'replica').length);
    const faults = Math.floor((replicas - 1) / 3);
    return { quorum: Math.ceil((replicas + faults + 1) / 2), weak: faults + 1 };
  }

  #draw() {
    const [timeline, selected, parts] = [this.#timeline, this.#selected, this.#parts];
    const quorum = selected && quorumOf(selected, timeline);
    const options = { timeline, selected, quorum, sizes: this.#sizes(), isLive: this.#isLive, formatTime: this.#formatTime };
    const central = timeline.bands.filter(({ left, right }) => left - WIDTH.pause <= this.#centre && this.#centre <= right + 2 * WIDTH.pause);
    // A live diagram passes checkpoints all the time.
    const topic = ['view-change', 'epoch', !this.#isFollowing && 'checkpoint'].find((kind) => central.some((band) => band.kind === kind));
    patch(parts.status, this.#status());
    patch(parts.toolbar, this.#toolbar());
    patch(parts.filters, ARROW_KINDS.map((kind) => h('button.filter', {
      type: 'button', class: `kind-${kind}`, 'aria-pressed': String(!this.#hiddenKinds.has(kind)), onclick: () => this.#toggleKind(kind),
    }, kind)));
    patch(parts.inspector, selected ? explain(selected, quorum, options) : primer(options.sizes, topic));
    parts.overview.hidden = parts.range.hidden = timeline.items.length === 0;
    if (timeline.items.length === 0) return patch(parts.scene, this.#placeholder());
    const frame = frameOf(timeline, this.#viewport);
    parts.scene.replaceChildren(drawScene(timeline, frame, options));
    parts.overview.replaceChildren(drawOverview(timeline, frame));
    parts.overview.ariaValueNow = Math.round(clamp((100 * this.#centre) / timeline.width, 0, 100));
    parts.overview.ariaValueText = this.#formatTime(timeline.pointAt(this.#centre).us);
    const totals = `${plural(this.#shown.arrows.length, 'message')} and ${plural(timeline.viewChanges.length, 'view change')} in ${duration(timeline.endUs - timeline.startUs)}`;
    patch(parts.range, h('span', this.#formatTime(timeline.startUs)),
      h('span', totals, this.#trace.is_cut && '; some messages are left out'), h('span', this.#formatTime(timeline.endUs)));
  }

  #placeholder() {
    if (!this.#trace) return h('div.empty.loading', 'Asking the replicas…');
    if (this.#shown.arrows.length > 0) return h('div.empty', h('strong', 'All messages are hidden'), h('p', 'Switch a kind of message on below.'));
    return h('div.empty', h('strong', 'No messages yet'), h('p', 'An idle cluster orders nothing. Write a key, and its batch appears here.'));
  }

  #status() {
    if (!this.#isLive) return null;
    if (!this.#isFollowing) return h('span.pill.idle', 'Paused');
    return this.#isHolding() ? h('span.pill.warn', `Live, showing the ${this.#hold.label.toLowerCase()}`) : h('span.pill.good', 'Live');
  }

  #toolbar() {
    const control = (text, label, onclick, isOff) =>
      h('button', { type: 'button', title: label, 'aria-label': label, 'aria-disabled': String(isOff), onclick }, text);
    const stepper = (name, spans) => h('div.stepper',
      control('‹', `Previous ${name.toLowerCase()}`, () => this.#step(spans, -1), !this.#neighbour(spans, -1)),
      h('span', name),
      control('›', `Next ${name.toLowerCase()}`, () => this.#step(spans, 1), !this.#neighbour(spans, 1)));
    const { batches, viewChanges, bands, incidents } = this.#timeline;
    const { zoom } = this.#viewport;
    return [
      this.#isLive && h('button.primary.follow', { type: 'button', onclick: () => this.#setFollowing(!this.#isFollowing) }, this.#isFollowing ? 'Pause' : 'Follow live'),
      this.#violation && h('button.danger', { type: 'button', onclick: () => this.#showViolation() }, 'Go to the violation'),
      stepper('Batch', batches),
      stepper('View change', viewChanges),
      stepper('Checkpoint or epoch', bands.filter(({ kind }) => kind !== 'view-change')),
      stepper('Fault', [...incidents, ...batches.filter(({ hasConflict }) => hasConflict)].sort((a, b) => a.left - b.left)),
      h('div.stepper.zoom',
        control('−', 'Zoom out', () => this.#zoomBy(1 / ZOOM.step), zoom <= ZOOM.min),
        h('span', `${Math.round(zoom * 100)}%`),
        control('+', 'Zoom in', () => this.#zoomBy(ZOOM.step), zoom >= ZOOM.max)),
    ];
  }
}

/** Deletes the oldest arrows or marks of each lane that has reported more than `share`. */
function keepLatest(store, share) {
  const reporterOf = ({ lane, from, to, sent_us: sent }) => lane ?? (sent == null ? to : from) ?? '';
  for (const list of groupBy(store.values(), reporterOf).values()) {
    for (const { id } of list.slice(0, -share)) store.delete(id);
  }
}

function keyHandler(actions) {
  return (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || !Object.hasOwn(actions, event.key)) return;
    event.preventDefault();
    actions[event.key]();
  };
}

/** Fills `root` with a simulated run and its outcome. */
function showSimulation(root, trace) {
  const { title, violation } = trace;
  const diagram = new Diagram({ isLive: false, title: 'Messages of the run' });
  document.title = visible(`${title} · Quorate`);
  root.replaceChildren(h('div.stack',
    h('section.verdict', { class: violation ? 'bad' : 'good', 'aria-label': 'Outcome' },
      h('h1', violation ? 'Violation' : 'No violation'),
      h('div', h('p.summary', title), violation && h('p', h('strong', violation.invariant), ' ', violation.text))),
    diagram.element));
  const isMarked = !violation || trace.marks.some(({ kind }) => kind === 'violation');
  const marks = isMarked ? trace.marks : [...trace.marks, { id: 'violation', kind: 'violation', lane: null, at_us: violation.at_us, text: violation.text }];
  diagram.add({ ...trace, marks });
}

globalThis.QuorateDiagram = { Diagram, showSimulation, bindThemeToggle, dom: { h, svg, patch, visible, number, plural, duration } };
