// What the diagram says about each message and mark. The rules are those of docs/spec.

/** `what` and `why` get the names of the lanes, the batch and the view, and the sizes `quorum` and `weak` (f + 1). */
const LESSONS = {
  request: {
    title: 'Request', rule: 'NC-1, NC-2',
    brief: () => 'A client signs an operation and sends it to the primary.',
    what: ({ from, to }) => `A signed request goes from ${from} to ${to}. The primary collects waiting requests in a batch.`,
    why: () => 'The signature stops replicas from inventing operations. A client without a reply sends the request to all replicas, so a primary that ignores it is replaced.',
  },
  'pre-prepare': {
    title: 'Pre-prepare', rule: 'NC-3, NC-4',
    brief: () => 'The primary proposes a batch of requests for the next sequence number.',
    what: ({ primary, from, to, batch, view, isRelayed }) => (isRelayed ? `${from} forwards to ${to} the signed proposal of ${primary}, the primary of ${view}, for ${batch}.`
      : `${primary}, the primary of ${view}, proposes ${batch} to ${to}: these requests, at this place in the order.`),
    why: () => 'Someone has to choose an order. But a faulty primary could propose a different batch to each backup, so no replica acts on this message alone.',
  },
  prepare: {
    title: 'Prepare', rule: 'NC-8, MS-3',
    brief: ({ quorum }) => `Backups vote. The pre-prepare and ${quorum - 1} matching prepares (◇) rule out another batch in this view.`,
    what: ({ from, to, batch, view }) => `${from} tells ${to}: "I accepted this digest for ${batch} in ${view}, and will accept no other."`,
    why: () => 'It exposes a primary that tells backups different things. Any two quorums share a correct replica, which votes only once. So only one batch can be prepared for a number in a view.',
  },
  commit: {
    title: 'Commit', rule: 'NC-8, MS-3',
    brief: ({ quorum }) => `Replicas say that they are prepared. ${quorum} commits (◆) decide the batch for all later views.`,
    what: ({ from, to, batch }) => `${from} tells ${to}: "I have seen a quorum vote for ${batch}."`,
    why: () => 'A prepared replica may be the only one that knows. Once a quorum is prepared, every view change hears from a correct member of it, so each later primary must keep the batch.',
  },
  reply: {
    title: 'Reply', rule: 'RP-1, RP-2',
    brief: ({ weak }) => `Each replica executes the batch (■) and replies. The client needs ${weak} matching replies.`,
    what: ({ from, batch }) => `${from} has executed ${batch}, and sends the result to the client.`,
    why: () => 'A single reply could be a lie, so every replica replies and the client compares. This is how a lying replica is outvoted and named.',
  },
  checkpoint: {
    title: 'Checkpoint', rule: 'CP-1, CP-2',
    brief: () => 'At fixed sequence numbers, each replica signs the digest of its state, and sends it to the others.',
    what: ({ from, to, batch }) => `${from} signs the digest of its whole state after ${batch}, and sends it to ${to}.`,
    why: () => 'The log cannot grow forever. A state that a quorum has signed replaces it, and lets replicas and clients verify data from a single source.',
  },
  complaint: {
    title: 'Complaint', rule: 'VC-1, VC-4, VC-6',
    brief: ({ quorum }) => `Replicas want another primary (△), because it fails or its term is over. They keep voting until ${quorum} agree.`,
    what: ({ from, to }) => `${from} tells ${to} that it wants another primary: this one is silent, too slow, proven faulty or at the end of its term.`,
    why: () => 'A replica that complains keeps voting, like one in Raft\'s pre-vote. So one replica with a bad connection neither drops out nor deposes a good primary.',
  },
  'view-change': {
    title: 'View-change', rule: 'VC-4, VC-5',
    brief: () => 'Each replica leaves the view, and shows every batch that it has prepared since the stable checkpoint.',
    what: ({ from, to, view }) => `${from} stops voting in the previous view and asks for ${view}. It shows ${to} every batch that it has prepared since the stable checkpoint.`,
    why: () => 'Some replica may already have executed one of these batches. The certificates make the new primary propose it again, at the same sequence number.',
  },
  'new-view': {
    title: 'New-view', rule: 'VC-9, VC-10',
    brief: ({ quorum }) => `The next replica in turn shows ${quorum} view-changes, and proposes their batches again. Backups check that, enter the view (●) and vote again.`,
    what: ({ primary, to, view }) => `${primary} starts ${view} as its primary. It shows ${to} the view-changes of a quorum, and the proposals that follow from them.`,
    why: () => 'The new primary may be faulty, too. Each backup repeats its computation, and refuses a new-view that drops or replaces a prepared batch.',
  },
  fetch: {
    title: 'Fetch', rule: 'NC-11, SY-1',
    what: ({ from, to }) => `${from} and ${to} exchange something that one of them missed: a proposal, decided batches or a part of the state.`,
    why: () => 'Messages get lost, and a faulty primary may leave a replica out. Fetched data is checked against a digest or certificate, so any replica may supply it.',
  },
  prepared: {
    title: 'Prepared', rule: 'NC-8, MS-3',
    what: ({ lane, batch, quorum }) => `${lane} has the pre-prepare of ${batch} and ${quorum - 1} matching prepares: a prepared certificate. It now sends its commit.`,
    why: () => 'No other batch can get such a certificate for this number in this view. It is too early to execute, because a view change might not learn of the certificate.',
  },
  decided: {
    title: 'Decided', rule: 'NC-8, MS-3',
    what: ({ lane, batch, quorum }) => `${lane} has ${quorum} matching commits for ${batch}: a commit certificate.`,
    why: () => 'From here on, the batch keeps its place in the order, whichever replica becomes the primary.',
  },
  executed: {
    title: 'Executed', rule: 'NC-9',
    what: ({ lane, batch }) => `${lane} applies ${batch} to its state.`,
    why: () => 'All correct replicas execute the same batches in the same order. So they have the same state, and their replies match.',
  },
  stable: {
    title: 'Stable checkpoint', rule: 'CP-2',
    brief: ({ quorum }) => `With ${quorum} matching signatures (●), the state replaces the log up to here.`,
    what: ({ lane, batch, quorum }) => `${lane} has ${quorum} matching signatures for the state after ${batch}.`,
    why: () => 'It can now delete its log up to here, and accept higher sequence numbers. State transfers rest on these signatures.',
  },
  complains: {
    title: 'Complains', rule: 'VC-1, VC-20, VC-21',
    what: ({ lane }) => `${lane} wants another primary.`,
    why: ({ weak, quorum }) => `Others join once ${weak} replicas complain, because one of these is correct. With ${quorum} complaints, the view ends.`,
  },
  'entered-view': {
    title: 'Entered a view', rule: 'VC-9, VC-14',
    what: ({ lane, view }) => `${lane} now works in ${view}.`,
    why: () => 'There is no election: the replicas are primary in turn. So faulty replicas cannot keep the role among themselves.',
  },
  epoch: {
    title: 'New epoch', rule: 'EP-1',
    brief: () => 'Empty batches fill the epoch up to its last checkpoint. From that state, PBFT starts again (▶): in view 0, with new voting keys.',
    what: ({ lane, epoch }) => `${lane} starts epoch ${epoch}: PBFT from view 0, with the same state and new voting keys.`,
    why: () => 'A replica that lost its disk has forgotten its votes, and could contradict them. It may vote again only with a new key. Members change in the same way.',
  },
  evidence: {
    title: 'Evidence', rule: 'EV-1',
    what: () => 'Two conflicting votes carry the signature of the same replica.',
    why: () => 'No correct replica signs both, so the pair proves the fault to anyone. A primary that is proven faulty is replaced without a timeout.',
  },
  transfer: {
    title: 'State transfer', rule: 'SY-1, SY-2',
    brief: () => 'A replica that is new or far behind fetches the state of a stable checkpoint, and checks it against the signed digest.',
    what: ({ lane }) => `${lane} is too far behind to catch up from logs, and fetches the state of a stable checkpoint.`,
    why: () => 'It checks each part against the digest that a quorum has signed, so it need not trust the senders.',
  },
  fault: {
    title: 'Fault', rule: 'M-3, M-6',
    what: () => 'A fault is injected here.',
    why: ({ weak }) => `The cluster must stay correct with ${plural(weak - 1, 'faulty replica')}, whatever the network does. Progress needs a quorum that can communicate.`,
  },
  heal: {
    title: 'Healed', rule: 'M-6',
    what: () => 'An injected fault ends here.',
    why: () => 'Once messages are delivered again, replicas catch up and the cluster must make progress.',
  },
  violation: {
    title: 'Violation', rule: 'Invariants',
    what: () => 'The simulator\'s checker found a broken invariant here.',
    why: ({ weak }) => `With at most ${plural(weak - 1, 'faulty replica')}, this is a bug. With more, PBFT guarantees nothing.`,
  },
};

/** For each kind of vote: the mark that its quorum causes, and what that takes. */
const QUORUMS = {
  'pre-prepare': { mark: 'prepared', needs: ({ to, quorum }) => `It is the primary's vote: one of the ${quorum} that ${to} needs to be prepared.` },
  prepare: { mark: 'prepared', needs: ({ to, quorum }) => `To be prepared, ${to} needs the pre-prepare and ${quorum - 1} matching prepares. A backup counts its own.` },
  commit: { mark: 'decided', needs: ({ to, quorum }) => `To decide, ${to} needs ${quorum} matching commits, and counts its own.` },
  reply: { needs: ({ weak }) => `A client accepts a result that ${weak} replicas (f + 1) report: at least one of them is correct.` },
  checkpoint: { mark: 'stable', needs: ({ to, quorum }) => `The checkpoint is stable at ${to} with ${quorum} matching signatures, including its own.` },
  complaint: { needs: ({ to, weak, quorum }) => `${to} joins ${weak} complaints, and leaves the view with ${quorum}.` },
  'view-change': { needs: ({ quorum }) => `The new primary needs the view-changes of ${quorum} replicas.` },
};

/** The arrows that count towards the same quorum as `item`, and the mark at which it is reached. */
function quorumOf(item, timeline) {
  const { data } = item;
  const [lane, mark] = item.isArrow ? [data.to, QUORUMS[item.kind]?.mark] : [data.lane, item.kind];
  const kinds = Object.keys(QUORUMS).filter((kind) => (mark ? QUORUMS[kind].mark === mark : kind === item.kind));
  if (kinds.length === 0) return { arrows: [], mark: null };
  const isAboutView = item.kind === 'complaint' || item.kind === 'view-change';
  const related = item.batch?.items ?? timeline.items.filter((other) =>
    other.data.epoch === data.epoch && (isAboutView ? other.data.view === data.view : other.data.seq === data.seq));
  const matches = (other) => (item.isArrow ? isAboutView || other.data.digest === data.digest : other.right <= item.left);
  return {
    arrows: related.filter((other) => kinds.includes(other.kind) && other.data.to === lane && matches(other)),
    mark: related.find((other) => other.kind === mark && other.data.lane === lane) ?? null,
  };
}

/** Whether an arrow between replicas has no known arrival. Live, clients report no arrivals at all. */
function isLost({ isArrow, data }, timeline, isLive) {
  return isArrow && data.received_us == null && !(isLive && timeline.lanes.get(data.to).kind === 'client');
}

/** Whether only its receiver says that a replica sent this. Clients report nothing. */
function isHearsay({ isArrow, data }, timeline) {
  return isArrow && data.sent_us == null && timeline.lanes.get(data.from).kind === 'replica';
}

function fateOf(item, { mark }, names, timeline, isLive) {
  if (isLost(item, timeline, isLive)) {
    return isLive ? `${names.to} reported no arrival: the message is lost or in flight, or ${names.to} does not report.` : 'This message was lost, or was still in flight when the run ended.';
  }
  if (isHearsay(item, timeline)) return `Only ${names.to} reports this message. Either ${names.from} did not report it, or ${names.to} made it up.`;
  if (item.isDissent) return 'Its digest differs from that of most votes for this number, and it counts only with votes of the same digest. Some replica is lying.';
  if (!mark || !item.isArrow) return null;
  return item.data.received_us <= mark.data.at_us ? 'This one arrived in time to count.'
    : `This one arrived after ${names.to} had its quorum. No replica waits for the slowest one, which might never answer.`;
}

function factsOf({ data, isArrow }, formatTime) {
  const { sent_us: sent, received_us: received } = data;
  return [
    [isArrow ? 'Sent' : 'Time', (sent ?? data.at_us) == null ? null : formatTime(sent ?? data.at_us)],
    sent == null ? ['Received', received == null ? null : formatTime(received)] : ['In flight', received == null ? null : duration(received - sent)],
    ['Epoch', data.epoch], ['View', data.view], ['Sequence number', data.seq == null ? null : number(data.seq)],
    ['Digest', data.digest], ['Content', data.detail],
  ].filter(([, value]) => value != null);
}

/** The explanation of the selected item. */
function explain(item, quorum, { timeline, sizes, isLive, formatTime }) {
  const { data, kind } = item;
  const lesson = LESSONS[kind];
  const primary = timeline.lanes.get(timeline.primaryOf(data));
  const names = {
    ...sizes, epoch: data.epoch, from: timeline.nameOf(data.from), to: timeline.nameOf(data.to), lane: timeline.nameOf(data.lane),
    primary: primary?.name ?? 'Some replica', isRelayed: primary !== undefined && primary.id !== data.from,
    batch: data.seq == null ? 'a batch' : `batch ${number(data.seq)}`, view: data.view == null ? 'its view' : `view ${data.view}`,
  };
  const needs = QUORUMS[kind]?.needs(names) ?? (quorum.arrows.length > 0 && 'The highlighted messages had arrived by now. A replica also counts its own vote.');
  const fate = fateOf(item, quorum, names, timeline, isLive);
  const arrived = quorum.arrows.filter((arrow) => !isLost(arrow, timeline, isLive));
  const voters = [...new Set(arrived.sort((a, b) => a.right - b.right).map((arrow) => timeline.nameOf(arrow.data.from)))];
  return [
    h('header', { class: `kind-${kind}` }, h('h3', lesson.title), h('span', item.isArrow ? `${names.from} → ${names.to}` : names.lane),
      h('span.caption', `Specification: ${lesson.rule}`)),
    h('div.lesson',
      h('div', h('h4', 'What happens'), h('p', lesson.what(names)), data.text && h('p.quote', data.text)),
      h('div', h('h4', 'Why it matters'), h('p', lesson.why(names))),
      (needs || fate) && h('div', h('h4', needs ? 'Its quorum' : 'Delivery'),
        h('p', [needs, fate].filter(Boolean).join(' ')),
        voters.length > 0 && h('p.row', h('span.muted', 'Received from'), voters.map((name) => h('span.chip', name))))),
    h('dl.facts', factsOf(item, formatTime).map(([label, value]) => h('div', h('dt', label), h('dd', value)))),
  ];
}

const PRIMERS = {
  'view-change': ['How the primary is replaced', ['complaint', 'view-change', 'new-view']],
  checkpoint: ['How the log is kept short', ['checkpoint', 'stable', 'transfer']],
  epoch: ['How members and voting keys change', ['checkpoint', 'epoch', 'transfer']],
};

/** What is shown while nothing is selected. `topic` is the kind of the band in the centre, if any. */
function primer(sizes, topic) {
  const [title, kinds] = PRIMERS[topic] ?? ['How a batch is decided', PHASES];
  return [
    h('header', h('h3', title), h('span.muted', 'Select any arrow or mark to have it explained.')),
    h('ol.primer', kinds.map((kind) => h('li', { class: `kind-${kind}` }, h('h4', LESSONS[kind].title), h('p', LESSONS[kind].brief(sizes))))),
  ];
}
