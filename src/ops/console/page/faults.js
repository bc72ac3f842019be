// The demo's controls: break replicas, heal them, and count whether an acknowledged write was lost.

import { get, poll, post } from './api.js';
import { button, h, loading, notice, number, patch, pill, plural } from './dom.js';

/** Each action replaces the replica's current fault. It is pointless while the replica has the fault `causes`. */
const ACTIONS = [
  { action: 'kill', label: 'Kill', title: 'Kill the process. Its disk stays.', causes: 'killed' },
  { action: 'pause', label: 'Pause', title: 'Freeze the process. Its connections stay open.', causes: 'paused' },
  { action: 'cut-off', label: 'Cut off', title: 'Separate it from the other replicas.', causes: 'cut-off' },
  { action: 'wipe', label: 'Wipe', title: 'Restart it with an empty disk.', causes: 'wiped' },
  { action: 'corrupt', label: 'Corrupt', title: 'Restart it with the byzantine behaviour selected below.' },
];
const HEAL = { action: 'heal', label: 'Heal', title: 'Make it a correct, running replica again.', causes: null };
/** Its effect shows immediately, on any replica. */
const FIRST_BEHAVIOUR = 'client-liar';

export function openFaults(root, banner, signal, currentCluster) {
  const state = { demo: null, behaviour: FIRST_BEHAVIOUR, problem: null, pending: new Set(), commands: 0 };
  const draw = () => {
    if (signal.aborted) return;
    const { demo, problem } = state;
    patch(banner, lostGuarantee(demo.guarantees));
    patch(root,
      h('header', h('h2', 'Break the cluster'), h('span.chip', 'demo')),
      counter(demo.load, () => send('load', { is_running: !demo.load.is_running })),
      budget(demo.guarantees),
      h('div', { role: 'alert' }, problem && notice('bad', 'That failed.', problem)),
      h('ul.targets', demo.replicas.map((replica) => target(replica, currentCluster(), state.pending.has(replica.id), act))),
      behaviourChoice(state, draw));
  };
  const send = async (path, body) => {
    state.pending.add(body.replica);
    state.problem = null;
    draw();
    try {
      state.demo = await post(path, body);
    } catch (error) {
      state.problem = error.message;
    }
    state.commands += 1;
    state.pending.delete(body.replica);
    draw();
  };
  const act = (replica, action) => send('faults', { replica, action, behaviour: action === 'corrupt' ? state.behaviour : undefined });
  root.hidden = false;
  patch(root, loading('Loading the controls…'));
  // The frame of the page already reports a console that does not answer.
  poll(signal, 700, async () => {
    const { commands } = state;
    const demo = await get('faults', {}, signal);
    // The response to a command in the meantime is newer.
    if (commands === state.commands) state.demo = demo;
    if (state.demo) draw();
  }, () => {});
}

function lostGuarantee({ has_safety: hasSafety, has_liveness: hasLiveness, text }) {
  if (hasSafety && hasLiveness) return null;
  return notice(hasSafety ? 'warn' : 'bad', 'Too many faults.', text);
}

function counter({ acknowledged, checked, lost, unknown, is_running: isRunning, can_check: canCheck }, toggle) {
  // Before the first write, there is nothing to check.
  const isBlind = acknowledged > 0 && !canCheck;
  return h('div.counter',
    h('div', h('p.figure', { id: 'acknowledged' }, number(acknowledged)), h('p.muted', 'writes acknowledged')),
    h('div', { class: lost > 0 ? 'bad' : isBlind ? 'warn' : 'good' }, h('p.figure', { id: 'lost' }, number(lost)), h('p.muted', isBlind ? 'lost; cannot check' : 'lost')),
    h('div.row',
      h('span.caption', h('span', { id: 'checked' }, number(checked)), ' read back', unknown > 0 && `, ${number(unknown)} unanswered`),
      button(isRunning ? 'Stop load' : 'Start load', toggle, { class: 'small' })));
}

function budget({ faulty, tolerated }) {
  const tone = faulty > tolerated ? 'bad' : faulty > 0 ? 'warn' : 'good';
  return h('p.row.budget', pill(tone, plural(faulty, 'fault')), h('span.muted', `The cluster tolerates ${tolerated}.`));
}

function target(replica, cluster, isPending, act) {
  const { id, name, fault, behaviour, note } = replica;
  const isBusy = replica.is_busy || isPending;
  const control = ({ action, label, title, causes }) => button(label, () => act(id, action), {
    isOff: isPending || fault === causes, title, class: action === 'heal' ? 'small primary' : 'small', 'aria-label': `${label} ${name}`,
  });
  return h('li', { 'data-key': name, 'aria-busy': String(isBusy) },
    h('div.row',
      h('strong.clip', name),
      h('span.state', fault ? pill(fault === 'byzantine' ? 'bad' : 'warn', behaviour ?? fault.replace('-', ' '))
        : cluster?.reported.primary === id && h('span.claim.role', 'primary')),
      replica.is_busy && h('span.caption.loading', 'starting'),
      h('span', { 'data-key': 'heal' }, control(HEAL))),
    h('div.actions', ACTIONS.map(control)),
    note && h('p.caption', note));
}

function behaviourChoice(state, draw) {
  const { behaviours } = state.demo;
  const onchange = ({ target: select }) => {
    state.behaviour = select.value;
    draw();
  };
  const option = ({ name }) => h('option', { value: name, selected: name === FIRST_BEHAVIOUR }, name);
  const group = (target) => h('optgroup', { label: `Attacks on ${target}` }, behaviours.filter(({ attacks }) => attacks === target).map(option));
  const targets = [...new Set(behaviours.map(({ attacks }) => attacks))];
  return h('div.behaviour',
    h('label', { for: 'behaviour' }, 'Behaviour of a corrupt replica'),
    h('select', { id: 'behaviour', onchange }, targets.map(group)),
    h('p.caption', behaviours.find(({ name }) => name === state.behaviour)?.description));
}
