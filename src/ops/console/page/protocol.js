// The Protocol view: feeds the replicas' traces to the diagram.

import { get, poll } from './api.js';
import { h, notice, patch, reportedTag } from './dom.js';

/** Slow enough to look at a batch before the next ones replace it. */
const REFRESH_MS = 2000;

/** The members of each epoch that the page has seen. The diagram also shows messages from before it was opened. */
const epochs = new Map();

export function rememberEpoch({ epoch, quorum, faults, primaries }) {
  epochs.set(epoch, { epoch, quorum, faults, primaries });
}

/** The console collects messages only while a page asks for them. This asks for none, but keeps it collecting. */
export function keepTracing(signal) {
  poll(signal, REFRESH_MS, () => get('trace', { after_us: Number.MAX_SAFE_INTEGER }, signal), () => {});
}

export function openProtocol(root, signal) {
  const problem = h('div', { role: 'alert' });
  const diagram = new QuorateDiagram.Diagram({ isLive: true, title: 'Messages between replicas', tag: reportedTag(), signal });
  root.append(problem, diagram.element);
  for (const members of epochs.values()) diagram.setMembers(members);
  let afterUs = 0;
  const refresh = async () => {
    const trace = await get('trace', { after_us: afterUs }, signal);
    afterUs = trace.now_us;
    patch(problem);
    diagram.add(trace);
  };
  poll(signal, REFRESH_MS, refresh, (error) => patch(problem, error.status !== 0 && notice('warn', 'No new messages.', error.message)));
  return (cluster) => diagram.setMembers(cluster);
}
