// The Governance view: policies, proposals and change requests, with their approvals. Voting needs an admin key, which the console never has.
//
// No party can hide what the others ask for: each has its own card with a few headers, and only the entry that
// the user selects has a diff.

import { ApiError, get, poll } from './api.js';
import { button, card, columns, empty, h, loading, notice, patch, pill, plural, table } from './dom.js';

const SIGNS = { add: '+', remove: '−', same: ' ' };
const POLL_PAUSE_MS = 3000;
/** The entries that a card shows until the user asks for all. */
const FIRST_ENTRIES = 5;

export function openGovernance(root, signal) {
  const problems = { proposals: h('div', { role: 'alert' }), requests: h('div', { role: 'alert' }) };
  const content = h('div.stack', loading('Reading proposals…'));
  root.append(problems.proposals, problems.requests, content);

  /** The last response for each list. */
  const lists = { proposals: null, requests: null };
  const view = {
    /** The titles of the cards that show all their entries. */
    expanded: new Set(),
    /** The selected entry: its `key` and `status`, and its `details` or an `error` once they have arrived. */
    selected: null,
    copied: null,
    expand(title) {
      if (!view.expanded.delete(title)) view.expanded.add(title);
      draw();
    },
    select(entry) {
      const isSelected = view.selected?.key === entry.key;
      view.selected = isSelected ? null : { key: entry.key };
      draw();
    },
    async copy(command) {
      view.copied = await navigator.clipboard.writeText(command).then(() => command, () => null);
      draw();
    },
  };

  /** Fetches the details of the selected entry: once, and again if its status changes. */
  async function fetchDetails(entries) {
    const { selected } = view;
    const entry = entries.find(({ key }) => key === selected?.key);
    if (!entry || selected.status === entry.status) return;
    selected.status = entry.status;
    try {
      selected.details = await get(entry.path, entry.query, signal);
      selected.error = null;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      selected.error = error.message;
    }
    if (!signal.aborted) draw();
  }

  /** Stands in for a list that has not arrived, unless its error is shown instead. */
  const placeholder = (list, text) => !problems[list].hasChildNodes() && loading(text);

  function draw() {
    const governance = lists.proposals;
    const proposals = governance?.proposals.map((each) => proposalEntry(each, governance.admins)) ?? [];
    const tooLarge = governance?.too_large ?? [];
    const requests = lists.requests?.requests.map(requestEntry) ?? [];
    patch(content,
      governance ? [rules(governance), policies(governance)] : placeholder('proposals', 'Reading proposals…'),
      cardsByProposer('Proposals', proposals, view),
      governance && proposals.length === 0 && tooLarge.length === 0 && h('div.card', empty('No open proposals',
        'Administrators propose changes of members, clients, policies and parameters. See ', h('code', 'quorate proposal --help'), '.')),
      lists.requests ? cardsByProposer('Change requests', requests, view) : placeholder('requests', 'Reading change requests…'),
      tooLarge.length > 0 && oversizedProposals(tooLarge));
    fetchDetails([...proposals, ...requests]);
  }

  for (const list of Object.keys(lists)) {
    poll(signal, POLL_PAUSE_MS, async () => {
      lists[list] = await get(list, {}, signal);
      patch(problems[list]);
      draw();
    }, (error) => {
      patch(problems[list], notice('bad', `Cannot read the ${list}.`, error.message));
      draw();
    });
  }
}

function rules({ threshold, admins, powers, warnings }) {
  return card('Administrators', 'verified',
    h('p', 'A change of the cluster needs the approval of ', h('strong', `${threshold} of ${plural(admins.length, 'administrator')}`), '.'),
    h('div.row', admins.map((name) => h('span.chip', name))),
    powersTable('Parties', powers),
    warnings.map((text) => notice('warn', 'Warning:', text)));
}

function powersTable(title, { titles, rows, notes }) {
  return h('div.stack',
    table(title, columns(...titles), rows.map((cells) => h('tr', cells.map((cell) => h('td', cell))))),
    h('p.muted', notes.join(' ')));
}

function policies({ policies: all }) {
  return card('Policies', 'verified', all.length === 0
    ? h('p.muted', 'No prefix has a policy, so any client with write access can change its keys. See ', h('code', 'quorate policy --help'), '.')
    : table('Policies', columns('Prefix', 'Policy'), all.map(([prefix, policy]) => h('tr', h('td', h('code', prefix)), h('td', policy)))));
}

function oversizedProposals(all) {
  const title = 'Proposals that are too large';
  const row = ({ id, is_open: isOpen, problem }) => h('tr', h('td', h('code', id)), h('td', isOpen ? 'open' : 'closed'), h('td', problem));
  return card(title, 'verified', table(title, columns('Proposal', 'Status', 'Problem'), all.map(row)));
}

function votes({ approvals, withdrawals, needed, voters }) {
  const vote = (name) => {
    if (withdrawals.includes(name)) return pill('warn', 'voted to withdraw');
    return approvals.includes(name) ? pill('good', 'approved') : h('span.muted', 'no vote');
  };
  return h('div.votes',
    h('progress', { max: needed, value: approvals.length, 'aria-label': 'Approvals' }),
    h('ul.list', voters.map((name) => h('li', h('span.clip', name), vote(name)))));
}

function diff({ title, lines, omitted_lines: omitted }) {
  return h('div.diff', h('h3', title),
    lines.map(({ kind, text }) =>
      h('div', { class: kind }, h('span.sign', SIGNS[kind]), h({ add: 'ins', remove: 'del' }[kind] ?? 'span', text))),
    omitted > 0 && h('div', h('strong', `… and ${plural(omitted, 'more line')}`)));
}

function expiry({ expires }) {
  // A timestamp after the year 9999 is a plain number.
  return expires.startsWith('@') ? 'never' : new Date(expires).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });
}

function proposalEntry(proposal, admins) {
  const isOpen = proposal.status === 'open' || proposal.status === 'blocked';
  return {
    key: `proposal ${proposal.id}`,
    kind: 'proposal',
    name: proposal.id,
    proposer: proposal.proposer,
    status: proposal.status,
    isOpen,
    summary: proposal.titles.join('; '),
    note: isOpen && `Expires: ${expiry(proposal)}.`,
    approvals: proposal.approved_by,
    withdrawals: proposal.withdrawn_by,
    needed: proposal.approvals,
    voters: admins,
    path: 'proposal',
    query: { id: proposal.id },
  };
}

function requestEntry(request) {
  const others = request.key_count - 1;
  return {
    key: `request ${request.number}`,
    kind: 'request',
    name: `${request.number}`,
    proposer: request.proposer,
    status: request.status,
    isOpen: request.status === 'open',
    summary: others > 0 ? `${request.first_key} and ${plural(others, 'more key')}` : request.first_key,
    note: request.executed_at !== null && `Executed at revision ${request.executed_at}.`,
    approvals: request.consents,
    withdrawals: request.withdrawn,
    needed: request.policy.needed,
    voters: request.policy.parties,
    path: 'request',
    query: { number: request.number },
    showCommand: `quorate consent show ${request.number}`,
    approveCommand: `quorate consent approve ${request.number}`,
  };
}

function cardsByProposer(heading, entries, view) {
  const proposers = [...new Set(entries.map((entry) => entry.proposer))].sort();
  return proposers.map((proposer) => {
    const title = `${heading} of ${proposer}`;
    const own = entries.filter((entry) => entry.proposer === proposer);
    const isExpanded = view.expanded.has(title);
    const shown = own.filter((entry, index) => isExpanded || index < FIRST_ENTRIES || entry.key === view.selected?.key);
    return card(title, 'verified',
      shown.map((entry) => entryRow(entry, view)),
      own.length > FIRST_ENTRIES && h('div', button(isExpanded ? 'Show fewer' : `Show all ${own.length}`, () => view.expand(title))));
  });
}

function entryRow(entry, view) {
  const isSelected = view.selected?.key === entry.key;
  return h('article.entry', { class: entry.kind, 'data-key': entry.key },
    h('div.row',
      h('code', entry.name),
      pill(entry.isOpen ? 'info' : 'idle', entry.status),
      h('span.summary', entry.summary),
      h('span.muted', `${plural(entry.approvals.length, 'approval')}, ${entry.needed} required`),
      button(isSelected ? 'Hide diff' : 'Show diff', () => view.select(entry), { 'aria-expanded': String(isSelected) })),
    isSelected && entryDetails(entry, view));
}

function entryDetails(entry, view) {
  const { details, error } = view.selected;
  if (error) return notice('bad', 'Cannot read the diff.', error);
  if (!details) return loading('Reading the diff…');
  const { diffs, warnings = [], afterwards, outcome } = details;
  const isIncomplete = diffs.some((each) => each.omitted_lines > 0);
  return h('div.stack',
    entry.note && h('p.muted', entry.note),
    outcome && h('p', outcome),
    warnings.map((text) => notice('warn', 'Warning:', text)),
    isIncomplete && notice('warn', 'This diff is incomplete.', `Read all of it with '${entry.showCommand}' before you approve.`),
    h('div.parts', h('div.stack', diffs.map(diff)), votes(entry)),
    afterwards && [h('h3', 'If it is executed now'), powersTable('Parties afterwards', afterwards)],
    entry.isOpen && copyable(details.approve_command ?? entry.approveCommand, view));
}

function copyable(command, view) {
  return h('div.command', h('code', command),
    navigator.clipboard && button(view.copied === command ? 'Copied' : 'Copy', () => view.copy(command), { 'aria-live': 'polite' }));
}
