// The Governance view: policies, proposals and change requests, with their diffs and approvals. Voting needs an admin key, which the console never has.

import { get, poll } from './api.js';
import { button, card, columns, empty, h, loading, notice, patch, pill, plural, table, verifiedTag } from './dom.js';

const SIGNS = { add: '+', remove: '−', same: ' ' };

export function openGovernance(root, signal) {
  const [problem, content] = [h('div', { role: 'alert' }), h('div.stack', loading('Reading proposals…'))];
  root.append(problem, content);
  let [governance, copied] = [null, null];
  const copy = async (command) => {
    copied = await navigator.clipboard.writeText(command).then(() => command, () => null);
    draw();
  };
  const draw = () => patch(content, governance && [
    rules(governance),
    policies(governance),
    governance.proposals.map((each) => proposal(each, governance.admins, copied, copy)),
    governance.proposals.length === 0 && h('div.card', empty('No open proposals',
      'Administrators propose changes of members, clients, policies and parameters. See ', h('code', 'quorate proposal --help'), '.')),
    governance.requests.map((each) => request(each, copied, copy)),
    governance.more_requests > 0 && h('p.muted', `${plural(governance.more_requests, 'other request')}: see `, h('code', 'quorate consent list --all'), '.'),
  ]);
  poll(signal, 3000, async () => {
    governance = await get('proposals', {}, signal);
    patch(problem);
    draw();
  }, (error) => {
    patch(problem, notice('bad', 'Cannot read the proposals.', error.message));
    draw();
  });
}

function rules({ threshold, admins, powers, warnings }) {
  return card('Administrators', 'verified',
    h('p', 'A change of the cluster needs the approval of ', h('strong', `${threshold} of ${plural(admins.length, 'administrator')}`), '.'),
    h('div.row', admins.map((name) => h('span.chip', name))),
    lines(powers),
    warnings.map((text) => notice('warn', 'Warning:', text)));
}

const lines = (all) => h('ul.list', all.map((text) => h('li', text)));

function policies({ policies: all }) {
  return card('Policies', 'verified', all.length === 0
    ? h('p.muted', 'No prefix has a policy, so any client with write access can change its keys. See ', h('code', 'quorate policy --help'), '.')
    : table('Policies', columns('Prefix', 'Policy'), all.map(([prefix, policy]) => h('tr', h('td', h('code', prefix)), h('td', policy)))));
}

function votes({ approved_by: approvals, withdrawals, approvals: needed }, admins) {
  const vote = (name) => {
    if (withdrawals.includes(name)) return pill('warn', 'voted to withdraw');
    return approvals.includes(name) ? pill('good', 'approved') : h('span.muted', 'no vote');
  };
  return h('div.votes',
    h('strong', `${approvals.length} of ${plural(needed, 'approval')}`),
    h('progress', { max: needed, value: approvals.length, 'aria-label': 'Approvals' }),
    h('ul.list', admins.map((name) => h('li', h('span.clip', name), vote(name)))));
}

function diff({ title, lines }) {
  return h('div.diff', h('h3', title), lines.map(({ kind, text }) =>
    h('div', { class: kind }, h('span.sign', SIGNS[kind]), h({ add: 'ins', remove: 'del' }[kind] ?? 'span', text))));
}

function expiry({ expires }) {
  // A timestamp after the year 9999 is a plain number.
  return expires.startsWith('@') ? 'never' : new Date(expires).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });
}

function proposal(each, admins, copied, copy) {
  const command = each.approve_command;
  const isOpen = each.status === 'open' || each.status === 'blocked';
  return h('article.card.proposal', { 'data-key': each.id },
    h('header', h('h2', 'Proposal ', h('code', each.id)), pill(isOpen ? 'info' : 'idle', each.status), verifiedTag()),
    h('p.muted', `Proposed by ${each.proposer}. ${isOpen ? `Expires: ${expiry(each)}.` : ''}`),
    each.warnings.map((text) => notice('warn', 'Warning:', text)),
    h('div.parts', h('div.stack', each.diffs.map(diff)), votes(each, admins)),
    each.afterwards.length > 0 && [h('h3', 'If it is executed now'), lines(each.afterwards)],
    isOpen && copyable(command, copied, copy));
}

function copyable(command, copied, copy) {
  return h('div.command', h('code', command),
    navigator.clipboard && button(copied === command ? 'Copied' : 'Copy', () => copy(command), { 'aria-live': 'polite' }));
}

function request(each, copied, copy) {
  const [isOpen, { needed, parties }] = [each.status === 'open', each.policy];
  return h('article.card.request', { 'data-key': `request ${each.number}` },
    h('header', h('h2', 'Change request ', h('code', `${each.number}`)), pill(isOpen ? 'info' : 'idle', each.status), verifiedTag()),
    h('p.muted', `Proposed by ${each.proposer}.${each.revision === null ? '' : ` Executed at revision ${each.revision}.`}`),
    h('div.parts', h('div.stack', each.diffs.map(diff)),
      votes({ approved_by: each.approved_by, withdrawals: each.withdrawn_by, approvals: needed }, parties)),
    isOpen && copyable(`quorate consent approve ${each.number}`, copied, copy));
}
