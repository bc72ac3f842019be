// The frame of the page: the token, navigation, and the cluster's state, which all views share.

import { get, hasToken, poll, setToken, takeTokenFromUrl } from './api.js';
import { openCluster } from './cluster.js';
import { openData } from './data.js';
import { h, notice, patch } from './dom.js';
import { openFaults } from './faults.js';
import { openGovernance } from './governance.js';
import { keepTracing, openProtocol, rememberEpoch } from './protocol.js';

/** `open(root, signal)` fills `root` until `signal` aborts. It may return a function that gets each state of the cluster. */
const VIEWS = new Map([
  ['#/cluster', { title: 'Cluster', open: openCluster }],
  ['#/protocol', { title: 'Protocol', open: openProtocol }],
  ['#/data', { title: 'Data', open: openData }],
  ['#/governance', { title: 'Governance', open: openGovernance }],
]);

const byId = (id) => document.getElementById(id);
let session = new AbortController();
let view = new AbortController();
let cluster = null;
let showCluster = null;

function openView() {
  if (session.signal.aborted) return;
  const hash = VIEWS.has(location.hash) ? location.hash : '#/cluster';
  const { title, open } = VIEWS.get(hash);
  for (const tab of byId('tabs').children) tab.ariaCurrent = tab.hash === hash ? 'page' : null;
  document.title = `${title} · Quorate console`;
  view.abort();
  view = new AbortController();
  const root = h('div.stack');
  byId('view').replaceChildren(h('h1.unseen', title), root);
  showCluster = open(root, view.signal);
  if (cluster) showCluster?.(cluster);
}

async function refreshCluster(signal) {
  const isFirst = cluster === null;
  cluster = await get('cluster', {}, signal);
  showConnection(null);
  rememberEpoch(cluster);
  patch(byId('cluster-name'), cluster.name);
  if (isFirst && cluster.demo) {
    openFaults(byId('faults'), byId('guarantee'), signal, () => cluster);
    // A fault that is caused beside another view is in the diagram afterwards.
    keepTracing(signal);
  }
  showCluster?.(cluster);
}

function showConnection(error) {
  if (error?.status === 401) return askForToken('The console refused this token');
  const isStale = error !== null && cluster !== null;
  const age = isStale ? ` This is the state of ${new Date(cluster.updated).toLocaleTimeString()}.` : '';
  document.body.classList.toggle('is-stale', isStale);
  patch(byId('connection'), error && notice('warn', 'Disconnected.', `${error.message}${age} The page keeps trying.`));
}

function askForToken(title) {
  session.abort();
  view.abort();
  showConnection(null);
  patch(byId('guarantee'));
  byId('faults').hidden = true;
  const input = h('input', { id: 'token', type: 'password', autocomplete: 'off', required: true });
  const onsubmit = (event) => {
    event.preventDefault();
    setToken(input.value.trim().replace(/^.*#token=/, ''));
    start();
  };
  byId('view').replaceChildren(h('form.card.gate', { onsubmit },
    h('h1', title),
    h('p', 'Open the whole URL that ', h('code', 'quorate console'), ' or ', h('code', 'quorate demo'),
      ' printed, including the part from ', h('code', '#token='), ' on, or paste it here.'),
    h('label', { for: 'token' }, 'Token or URL'),
    h('div.row', input, h('button.primary', 'Open the console'))));
}

function start() {
  session.abort();
  if (!hasToken()) return askForToken('This console needs a token');
  session = new AbortController();
  cluster = null;
  const { signal } = session;
  openView();
  poll(signal, 1000, () => refreshCluster(signal), showConnection);
}

QuorateDiagram.bindThemeToggle(byId('theme'));
addEventListener('hashchange', () => (takeTokenFromUrl() ? start() : openView()));
takeTokenFromUrl();
start();
