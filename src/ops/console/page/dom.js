// The parts that all views are made of. Text only ever becomes text nodes: see `element` in the diagram's script,
// which also has to work alone in a simulation's file.

export const { h, svg, patch, visible, number, plural, duration } = QuorateDiagram.dom;

/** The page draws what the console has verified solid, and what replicas merely report dashed. */
export const verifiedTag = () => h('span.tag.verified', { title: 'Checked by this console' }, 'Verified');
export const reportedTag = () => h('span.tag.reported', { title: 'A faulty replica could lie about this' }, 'Reported');
export const reported = (text) => h('span.claim', { title: 'Reported, not verified' }, text);

/** A titled card. `trust` is 'verified', 'reported' or null. */
export function card(title, trust, ...children) {
  const tag = { verified: verifiedTag, reported: reportedTag }[trust];
  return h('section.card', { class: trust, 'data-key': title, 'aria-label': title }, h('header', h('h2', title), tag?.()), children);
}

/** `tone` is 'good', 'warn', 'bad' or 'idle'. */
export const pill = (tone, text) => h('span.pill', { class: tone }, text);
export const empty = (title, ...text) => h('div.empty', h('strong', title), text.length > 0 && h('p', text));
export const loading = (text) => h('div.empty.loading', { role: 'status' }, text);
export const notice = (tone, title, text) => h('div.notice', { class: tone }, h('strong', title), ' ', h('span', text));
export const facts = (pairs) => h('dl.facts', pairs.map(([label, value]) => h('div', h('dt', label), h('dd', value))));

/** A button that keeps the focus while it is unavailable, which a `disabled` one would lose. */
export function button(label, onclick, { isOff = false, ...attributes } = {}) {
  return h('button', { type: 'button', 'aria-disabled': String(isOff), onclick: isOff ? null : onclick, ...attributes }, label);
}

/** Bounds the elements of one key or value. With more parts, its escapes are not highlighted. */
const MAX_PARTS = 2000;

/** A key or value. Escapes are highlighted, so that they differ from text that merely looks like one. */
export function bytes(value, { isMultiline = false } = {}) {
  if (value.bytes === 0) return h('span.muted', '(empty)');
  const cut = value.bytes > value.hex.length / 2 && h('span.escape', `… ${plural(value.bytes, 'byte')}`);
  if (value.text === null) return h('bdi.bytes', h('span.escape', 'hex'), value.hex, cut);
  const split = value.text.split(/([\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}])/u);
  const toText = (part, index) => (index % 2 === 0 || part === '\n' ? part : visible(part));
  const parts = split.length > MAX_PARTS ? split.map(toText).join('') : split.map((part, index) => {
    const isPlain = index % 2 === 0 || (isMultiline && part === '\n');
    return isPlain ? part : h('span.escape', part === '\n' ? '\\n' : visible(part));
  });
  return h('bdi.bytes', { dir: 'ltr' }, parts, cut);
}

/** A table that scrolls sideways by itself, by keyboard too, instead of widening the page. */
export function table(label, head, rows) {
  return h('div.scroll', { role: 'group', tabindex: 0, 'aria-label': label }, h('table', h('thead', head), h('tbody', rows)));
}

export const columns = (...names) => h('tr', names.map((name) => h('th', { scope: 'col' }, name)));
