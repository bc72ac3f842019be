// The card of the programs, with the latest calls of the selected one.
//
// Only its calls change the keys of a program, and each call makes one revision. So the history of the prefix is the list
// of those calls that changed something. It may begin with writes from before the program, which the caption points out.

import { get, poll } from './api.js';
import { button, bytes, card, columns, h, notice, number, patch, pill, table } from './dom.js';

const MAX_CALLS = 10;
const MAX_KEYS_OF_CALL = 4;
/** How many of the store's revisions are searched for earlier calls. */
const SEARCHED_REVISIONS = 500;

/** Returns a function that draws the card for the current programs. */
export function programsCard(signal, redraw) {
  /** The selected program: its `prefix` in hexadecimal, its `calls`, and a `problem`. */
  let selected = null;

  function select({ prefix_hex: prefix }) {
    selected?.follower.abort();
    selected = selected?.prefix === prefix ? null : { prefix, calls: [], problem: null, follower: new AbortController() };
    if (selected) followCalls(selected, AbortSignal.any([signal, selected.follower.signal]), redraw);
    redraw();
  }

  const row = (program) => h('tr', { 'data-key': program.prefix_hex },
    h('td', h('code', bytes({ text: program.prefix, hex: program.prefix_hex, bytes: program.prefix_hex.length / 2 }))),
    h('td.clip', program.code === null ? pill('idle', 'paused') : h('code', { title: program.code }, program.code)),
    h('td', button(selected?.prefix === program.prefix_hex ? 'Hide calls' : 'Show calls', () => select(program))));

  return (programs) => programs.length > 0 && card('Programs', 'verified',
    table('Programs', columns('Prefix', 'SHA-256 of the code', 'Calls'), programs.map(row)),
    programs.some((program) => program.prefix_hex === selected?.prefix) && callsTable(selected));
}

function followCalls(selected, signal, redraw) {
  const { prefix } = selected;
  let after = null;
  let searched = SEARCHED_REVISIONS;
  poll(signal, 700, async () => {
    after ??= Math.max((await get('keys', { prefix, limit: 1 }, signal)).revision - searched, 0);
    const watched = await get('watch', { prefix, after }, signal);
    after = watched.through;
    selected.calls = [...toCalls(watched.events).toReversed(), ...selected.calls].slice(0, MAX_CALLS);
    selected.problem = null;
    redraw();
  }, (error) => {
    // After a compaction, only later calls can be shown.
    if (error.status === 410) {
      after = null;
      searched = 0;
    } else {
      selected.problem = error.message;
    }
    redraw();
  });
}

/** Groups changes by their revision. */
function toCalls(events) {
  const calls = [];
  for (const event of events) {
    if (calls.at(-1)?.revision !== event.revision) calls.push({ revision: event.revision, caller: event.writer, changes: [] });
    calls.at(-1).changes.push(event);
  }
  return calls;
}

function callsTable({ calls, problem }) {
  const change = (event) => h('div.clip',
    bytes({ text: event.key, hex: event.key_hex, bytes: event.key_hex.length / 2 }), ' = ',
    event.value_hex === null ? pill('idle', 'deleted') : bytes({ text: event.value, hex: event.value_hex, bytes: event.value_bytes }));
  const row = ({ revision, caller, changes }) => h('tr', { 'data-key': revision },
    h('td', number(revision)),
    h('td', caller ?? '–'),
    h('td', changes.slice(0, MAX_KEYS_OF_CALL).map(change),
      changes.length > MAX_KEYS_OF_CALL && h('div.muted', `and ${changes.length - MAX_KEYS_OF_CALL} more`)));
  return h('div.stack',
    problem && notice('bad', 'Cannot read the calls.', problem),
    calls.length > 0 ? table('Latest changes', columns('Revision', 'Client', 'Changes'), calls.map(row)) : h('p.muted', 'No recent call has changed a key.'),
    h('p.caption', 'Each change since the program was installed is one call. For the input and the output of each call, and for refused calls, see ', h('code', 'quorate ledger show'), '.'));
}
