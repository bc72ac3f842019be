// The Data view: keys, their changes and history, and receipts.

import { get, getFile, poll, post } from './api.js';
import { button, bytes, card, columns, empty, facts, h, loading, notice, number, patch, pill, plural, table } from './dom.js';

const PAGE_SIZE = 12;
const MAX_CHANGES = 6;
/** A watch that is further behind skips ahead: the list shows only the latest changes anyway. */
const MAX_WATCH_LAG = 200;
const MAX_FILE_BYTES = 16 << 20;
const STATUS_REFUSED = 409;

const toHex = (text) => Array.from(new TextEncoder().encode(text), (byte) => byte.toString(16).padStart(2, '0')).join('');

/** The key and the value of an item or a change, as `bytes` takes them. */
const keyOf = ({ key, key_hex: hex }) => ({ text: key, hex, bytes: hex.length / 2 });
const valueOf = (item) => ({ text: item.value, hex: item.value_hex, bytes: item.value_bytes });
const valueAfter = (change) => (change.value_hex === null ? pill('idle', 'deleted') : bytes(valueOf(change)));

export function openData(root, signal) {
  const detail = keyDetail(signal);
  const [list, changes] = [h('div'), h('div')];
  let browser = null;
  const browse = (prefix) => {
    browser?.abort();
    browser = new AbortController();
    browseKeys({ list, changes, detail, prefix: toHex(prefix), signal: AbortSignal.any([signal, browser.signal]) });
  };
  let typing = null;
  const oninput = ({ target }) => {
    clearTimeout(typing);
    typing = setTimeout(() => browse(target.value), 200);
  };
  const search = h('input', { type: 'search', 'aria-label': 'Key prefix', placeholder: 'Filter by prefix', spellcheck: 'false', oninput });
  root.append(h('div.pair.data',
    h('div.stack', card('Keys', 'verified', search, list), card('Latest changes', 'verified', changes)),
    h('div.stack', detail.element, verifier())));
  browse('');
}

/** Lists the keys with a prefix, and lists them again whenever a watch reports a change. */
function browseKeys({ list, changes, detail, prefix, signal }) {
  const starts = [null];
  let [page, after, events, problem] = [null, null, [], null];
  const select = (key) => {
    detail.select(key);
    draw();
  };
  const draw = () => {
    if (signal.aborted) return;
    patch(list, problem && notice('bad', 'Cannot read the keys.', problem),
      page ? [keyTable(page, detail, select), pager(page, starts, turn)] : !problem && loading('Reading keys…'));
    patch(changes, changeList(events, select));
  };
  const fail = (error) => {
    // After a compaction, the watch has to start again at the current revision.
    [after, problem] = [null, error.status === 410 ? null : error.message];
    draw();
  };
  const load = async () => {
    const from = starts.at(-1);
    const loaded = await get('keys', { prefix, from, limit: PAGE_SIZE }, signal);
    if (from === starts.at(-1)) [page, problem] = [loaded, null];
    if (after === null || loaded.revision - after > MAX_WATCH_LAG) after = loaded.revision;
    draw();
  };
  const turn = (next) => {
    if (next === null) starts.pop();
    else if (next !== starts.at(-1)) starts.push(next);
    load().catch(fail);
  };
  poll(signal, 700, async () => {
    if (after === null) return load();
    const watched = await get('watch', { prefix, after }, signal);
    after = watched.through;
    events = [...watched.events.toReversed(), ...events].slice(0, MAX_CHANGES);
    if (watched.events.length > 0) await load();
  }, fail);
  draw();
}

const keyButton = (key, select) => h('button.link.clip', { type: 'button', onclick: () => select(key) }, bytes(key));

function keyTable({ items }, detail, select) {
  if (items.length === 0) return empty('No keys here', 'Write one with ', h('code', 'quorate put KEY VALUE'), '. It appears immediately.');
  return h('table.fixed.keys', h('thead', columns('Key', 'Value', 'Revision')), h('tbody', items.map((item) =>
    h('tr', { 'data-key': item.key_hex, 'aria-current': String(detail.isSelected(keyOf(item))) },
      h('td', keyButton(keyOf(item), select)), h('td.clip', bytes(valueOf(item))), h('td', number(item.modified))))));
}

function pager({ revision, next }, starts, turn) {
  return h('div.row.pager', { 'data-key': 'pager' },
    h('span.muted', `Page ${starts.length}, at revision ${number(revision)}`),
    button('Previous', () => turn(null), { isOff: starts.length === 1 }),
    button('Next', () => turn(next), { isOff: next === null }));
}

function changeList(events, select) {
  if (events.length === 0) return empty('Watching', 'Changes of the keys with this prefix appear here.');
  return h('table.fixed', h('thead', columns('Key', 'Value', 'Writer', 'Revision')), h('tbody', events.map((event) =>
    h('tr', { 'data-key': `${event.revision}/${event.key_hex}` },
      h('td', keyButton(keyOf(event), select)),
      h('td.clip', valueAfter(event)),
      h('td.clip', event.writer ?? '–'),
      h('td', number(event.revision))))));
}

/** The card of the selected key, which follows the key's changes. */
function keyDetail(signal) {
  const [body, outcome] = [h('div.stack'), h('div', { role: 'status' })];
  const element = card('Selected key', 'verified', body, outcome);
  let [selected, follower] = [null, null];
  const download = async (key) => {
    patch(outcome, notice('idle', 'Fetching a receipt.', 'The replicas sign a read of the key.'));
    try {
      save(await getFile('receipt', { key: key.hex }), key);
      patch(outcome, notice('good', 'Receipt saved.', 'It shows what the key holds now, and any history above. Anyone with the cluster file can verify it offline.'));
    } catch (error) {
      patch(outcome, notice('warn', 'No receipt.', error.message));
    }
  };
  const select = (key) => {
    follower?.abort();
    [selected, follower] = [key, new AbortController()];
    const following = AbortSignal.any([signal, follower.signal]);
    patch(outcome);
    patch(body, loading('Reading the key…'));
    element.scrollIntoView({ block: 'nearest' });
    const read = keyReader(key, following);
    poll(following, 2000,
      async () => patch(body, keyFacts(key, await read(), download)),
      (error) => patch(body, notice('bad', 'Cannot read the key.', error.message)));
  };
  patch(body, empty('No key selected', 'Select a key to see its history and writers, and to download a receipt.'));
  return { element, select, isSelected: (key) => key.hex === selected?.hex };
}

function save(file, key) {
  const name = (key.text ?? key.hex).replace(/[^a-zA-Z0-9]+/g, '-').replace(/^-|-$/g, '').slice(0, 40) || 'key';
  const href = URL.createObjectURL(file);
  h('a', { href, download: `${name}.receipt` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Returns a function that reads a key with its history. A history is ordered like a write, so it is read only after a change. */
function keyReader(key, signal) {
  let history = null;
  let knownState = null;
  return async () => {
    const { item, revision } = await get('key', { key: key.hex }, signal);
    // An absent key may have come and gone with any revision.
    const state = item ? `written at ${item.modified}` : `absent at ${revision}`;
    if (state !== knownState) {
      history = await get('history', { key: key.hex }, signal).catch((error) => {
        if (error.status !== STATUS_REFUSED) throw error;
        return { refusal: error.message };
      });
      knownState = state;
    }
    return { item, history };
  };
}

function recordedValue({ type, value, value_hex: hex, sha256, size }) {
  if (type === 'delete') return pill('idle', 'deleted');
  if (hex === null) return h('span.escape', { title: `SHA-256 ${sha256}, ${plural(size, 'byte')}` }, `sha256:${sha256}`);
  return bytes({ text: value, hex, bytes: size });
}

function historyRow(line) {
  if (line.type === 'gap') {
    const revisions = `Revisions ${number(line.first_revision)} to ${number(line.last_revision)}`;
    return h('tr', { 'data-key': `gap/${line.first_revision}` },
      h('td', { colspan: 4 }, pill('warn', 'gap'), ` ${revisions} were compacted, and may have changed the key.`));
  }
  const time = line.time?.replace('T', ' ').replace(/(\.\d+)?Z$/, '') ?? 'time unknown';
  return h('tr', { 'data-key': line.revision },
    h('td', h('div', number(line.revision), ' ', line.is_restored && pill('warn', 'restored')), h('div.muted', time)),
    h('td', h('div.clip', recordedValue(line))),
    h('td', h('div.clip', line.party ?? '–'), h('div.clip.muted', line.writer ?? '–')),
    h('td', line.consent.join(', ') || pill('idle', line.cause)));
}

function historyTable({ refusal, lines, omitted_through_revision: omitted, is_cluster_restored: isRestored }) {
  if (refusal) return notice('warn', 'No history.', refusal);
  return [
    h('div.history', table('History', columns('Revision, time (UTC)', 'Value', 'Party, client', 'Consent'), lines.map(historyRow))),
    isRestored && h('p.caption', 'This cluster began with a restore. Only its founders vouch for the restored lines, which need not be marked, and some changes may be lost.'),
    omitted !== null && h('p.caption', 'For earlier changes, run ', h('code', 'quorate history'), '.'),
  ];
}

function keyFacts(key, { item, history }, download) {
  return [
    h('h3.key-name', bytes(key)),
    item ? h('pre.value', { tabindex: 0, role: 'group', 'aria-label': 'Value' }, bytes(valueOf(item), { isMultiline: true })) : h('p.muted', 'This key does not exist.'),
    item && facts([
      ['Writer', item.writer ?? '–'], ['Size', plural(item.value_bytes, 'byte')], ['Version', number(item.version)],
      ['Created', number(item.created)], ['Modified', number(item.modified)], ['Lease', item.lease ?? 'none'],
    ]),
    h('div.row', { 'data-key': 'receipt' }, button(history.refusal ? 'Download receipt' : 'Download receipt with history', () => download(key), { class: 'primary' })),
    historyTable(history),
  ];
}

/** The questions that a receipt can answer, each with the fields that it takes. */
const QUESTIONS = {
  state: ['What did a key hold recently, and who agreed?', 'key', 'value', 'absent', 'consent', 'needed', 'party', 'max_age'],
  change: ['Was a change made at some time?', 'key', 'value', 'absent', 'consent', 'needed', 'party', 'revision'],
  history: ['What is the history of a key?', 'key', 'max_age'],
  refusal: ['Was an operation refused?', 'party'],
  operation: ['Is this receipt or evidence genuine?'],
};

const FIELDS = {
  key: { label: 'Key', encode: toHex },
  value: { label: 'Value', encode: toHex },
  consent: { label: 'Consent of, e.g. acme,bolt (optional)' },
  needed: { label: 'How many of them are enough (optional)' },
  party: { label: 'Party (optional)' },
  max_age: { label: 'Maximum age, e.g. 90s' },
  revision: { label: 'Revision (optional)', encode: (text) => text.replace(/(?<=\d),(?=\d{3})/g, '') },
};

/** The form in which the user chooses a question. It shows only the fields of that question. */
function questionForm(oninput) {
  const inputs = Object.fromEntries(Object.entries(FIELDS).map(([name, { label }]) =>
    [name, h('input', { type: 'search', 'aria-label': label, placeholder: label, spellcheck: 'false' })]));
  const absent = h('input', { type: 'checkbox' });
  const controls = { ...inputs, absent: h('label.row', absent, 'The key is absent, or was deleted') };
  const choice = h('select', { 'aria-label': 'Question' },
    Object.entries(QUESTIONS).map(([value, [text]]) => h('option', { value }, text)));
  const chosenFields = () => QUESTIONS[choice.value].slice(1);
  const fields = h('div.stack');
  const showFields = () => fields.replaceChildren(...chosenFields().map((name) => controls[name]));
  choice.addEventListener('change', showFields);
  showFields();

  const query = () => {
    const parameters = new URLSearchParams({ question: choice.value });
    for (const name of chosenFields()) {
      const text = inputs[name]?.value ?? '';
      // A change can write the empty value. For a state, the verdict tells the value.
      const isGiven = text !== '' || (name === 'value' && choice.value === 'change' && !absent.checked);
      if (isGiven) parameters.set(name, FIELDS[name].encode?.(text) ?? text);
      if (name === 'absent' && absent.checked) parameters.set(name, 'true');
    }
    return parameters;
  };
  return { element: h('div.stack', { oninput }, choice, fields), query };
}

async function verify(file, query) {
  if (file.size > MAX_FILE_BYTES) return notice('bad', 'Not checked.', `${file.name} is too large to be a receipt or evidence.`);
  try {
    const result = await post(`verify?${query}`, file);
    if (!result.is_valid) return notice('bad', 'Not proven.', `${file.name}: ${result.problem}`);
    // These two questions accept almost any file, so their answer must not look like an approval.
    const isSpecific = !['operation', 'refusal'].includes(query.get('question'));
    const tone = isSpecific ? 'good' : 'idle';
    return [
      notice(result.is_cluster_restored ? 'warn' : tone, result.verdict, file.name),
      !result.is_epoch_current && notice('warn', 'The cluster did not answer.', 'If its epoch has changed meanwhile, replicas that have left could have made this file.'),
      h('div.rows', facts(result.facts)),
    ];
  } catch (error) {
    return notice('warn', 'Not checked.', error.message);
  }
}

function verifier() {
  const outcome = h('div.stack', { role: 'status' });
  let latest = null;
  // A verdict must not stay beside a question for which it was not given.
  const form = questionForm(() => {
    latest = null;
    patch(outcome, []);
  });
  const check = async (file) => {
    if (!file) return;
    latest = file;
    patch(outcome, loading('Verifying…'));
    const result = await verify(file, form.query());
    if (latest === file) patch(outcome, result);
  };
  const onchange = async ({ target }) => {
    await check(target.files[0]);
    target.value = '';
  };
  const zone = h('label.drop', h('input.unseen', { type: 'file', onchange }),
    h('strong', 'Drop a receipt or evidence'), h('span.muted', 'or choose a file. It is not sent to any replica.'));
  const element = card('Verify a file', null, form.element, zone, outcome);
  // The whole view accepts the file: a near miss would make the browser leave the page to open it.
  const onDrag = (event) => {
    if (!element.isConnected || !event.dataTransfer.types.includes('Files')) return;
    event.preventDefault();
    zone.classList.toggle('is-over', event.type === 'dragover');
    if (event.type !== 'drop') return;
    element.scrollIntoView({ block: 'nearest' });
    check(event.dataTransfer.files[0]);
  };
  Object.assign(document, { ondragover: onDrag, ondragleave: onDrag, ondrop: onDrag });
  return element;
}
