// The file of `quorate-sim --html`, opened from disk.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { QUORATE, checkLayout, launchBrowser, openTab } from './support.mjs';

const TRACE = /(?<=type="application\/json">).*?(?=<\/script>)/s;

let directory, browser, file, trace;

async function open(path) {
  const { href } = pathToFileURL(path);
  const tab = await openTab(browser, (address) => address === href);
  await tab.page.goto(href);
  return tab;
}

describe('the diagram of a simulation', () => {
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-browser-'));
    file = join(directory, 'run.html');
    // More than f replicas equivocate, which breaks agreement in most runs.
    for (let seed = 0; seed < 20 && trace?.violation?.invariant !== 'Agreement'; seed += 1) {
      const run = spawnSync(`${QUORATE}-sim`, ['--control', 'equivocators', '--seed', seed, '--html', file], { encoding: 'utf8' });
      const html = await readFile(file, 'utf8').catch(() => assert.fail(`no diagram was written: ${run.error ?? run.stderr}`));
      trace = JSON.parse(html.match(TRACE)[0]);
    }
    assert.ok(trace.violation, 'no seed has a violation');
    browser = await launchBrowser();
  });

  after(async () => {
    await browser?.close();
    await rm(directory, { recursive: true });
  });

  test('opens at the violation, and can be explored', async () => {
    const { page, problems } = await open(file);
    const explanation = page.getByRole('region', { name: 'Explanation' });
    const violation = page.locator('.mark.kind-violation');
    assert.ok((await page.getByRole('region', { name: 'Outcome' }).textContent()).includes(trace.violation.invariant));
    assert.equal(await violation.count(), 1);
    await checkLayout(page, 'simulation');

    await page.locator('.mark.kind-executed .shape').last().hover({ force: true });
    await page.mouse.down();
    await page.mouse.up();
    assert.equal(await explanation.locator('h3').textContent(), 'Executed');

    assert.ok((await page.locator('.arrow.kind-prepare').count()) > 0);
    await page.getByRole('button', { name: 'prepare', exact: true }).click();
    assert.equal(await page.locator('.arrow.kind-prepare').count(), 0);
    await page.getByRole('button', { name: 'Go to the violation' }).click();
    assert.equal(await explanation.locator('h3').textContent(), 'Violation');
    assert.deepEqual(problems, []);
  });

  test('lets no single replica invent a primary, a batch, a conflict or a view change in a live diagram', async () => {
    const { page, problems } = await open(file);
    const lanes = [0, 1, 2, 3].map((id) => ({ id: `r${id}`, name: `replica-${id}`, kind: 'replica' }));
    const arrow = (kind, from, to, us, more) =>
      ({ kind, from: `r${from}`, to: `r${to}`, sent_us: us, received_us: us + 50, epoch: 0, view: 0, seq: 1, digest: 'aaaaaaaa', ...more });
    const broadcast = (kind, from, us, more) => [0, 1, 2, 3].filter((to) => to !== from).map((to) => arrow(kind, from, to, us, more));
    const honest = [broadcast('pre-prepare', 0, 1000), ...[1, 2].map((from) => broadcast('prepare', from, 1100))].flat();
    // Replica 3 makes up its own ends. It also really proposes for a view of its own, and backdates a relayed proposal.
    const lies = [
      arrow('pre-prepare', 3, 2, 1500, { view: 3 }),
      arrow('pre-prepare', 1, 3, 800),
      arrow('pre-prepare', 1, 3, 900, { sent_us: null, digest: 'bbbbbbbb' }),
      ...Array.from({ length: 12 }, () => arrow('prepare', 2, 3, 1100, { sent_us: null, digest: 'bbbbbbbb' })),
      arrow('view-change', 1, 3, 1200, { sent_us: null, view: 11 }),
      ...broadcast('new-view', 3, 1300, { received_us: null, view: 11 }),
      ...broadcast('pre-prepare', 3, 1400, { received_us: null, view: 11, seq: 2 }),
    ];
    const flood = Array.from({ length: 30_000 }, (_, seq) => arrow('commit', 3, 0, 2000 + seq, { received_us: null, seq: seq + 2 }));
    const marks = [{ id: 1, kind: 'entered-view', lane: 'r3', at_us: 1350, epoch: 0, view: 11 }];
    const arrows = [...honest, ...lies, ...flood].map((each, id) => ({ ...each, id }));
    const show = (count) => page.evaluate((live) => {
      const diagram = new QuorateDiagram.Diagram({ isLive: true, title: 'Live' });
      document.querySelector('main').replaceChildren(diagram.element);
      diagram.setMembers({ epoch: 0, quorum: 3, faults: 1, primaries: [0, 1, 2, 3] });
      diagram.add(live);
    }, { now_us: 100_000, lanes, arrows: arrows.slice(0, count), marks });

    await show(honest.length + lies.length);
    assert.equal(await page.locator('.batch').count(), 1);
    assert.equal(await page.locator('.is-hearsay').count(), 14);
    assert.equal(await page.locator('.has-conflict, .is-dissent, .band').count(), 0);
    assert.equal(await page.locator('.names g:has(.role) .name').textContent(), 'replica-0');
    await show(arrows.length);
    await page.getByRole('button', { name: 'Previous batch' }).click();
    assert.equal(await page.locator('.arrow.kind-prepare').count(), 6);
    assert.deepEqual(problems, []);
  });

  test('draws only what is visible of 50,000 messages, and their hostile text as text', async () => {
    const hostile = '<img src=x onerror=alert(1)>\u202e';
    const arrows = Array.from({ length: 50_000 }, (_, index) => {
      const arrow = trace.arrows[index % trace.arrows.length];
      const round = Math.floor(index / trace.arrows.length);
      const later = (us) => us && us + round * trace.now_us;
      return { ...arrow, id: `${index}`, epoch: round, sent_us: later(arrow.sent_us), received_us: later(arrow.received_us), detail: hostile };
    });
    const json = JSON.stringify({ ...trace, arrows, marks: [], violation: null }).replaceAll('<', '\\u003c');
    const large = join(directory, 'large.html');
    await writeFile(large, (await readFile(file, 'utf8')).replace(TRACE, () => json));

    const { page, problems } = await open(large);
    await page.getByText('50,000 messages').waitFor();
    await page.getByRole('application').press('ArrowRight');
    await page.getByText('<img src=x onerror=alert(1)>\\u{202e}', { exact: true }).waitFor();
    const position = () => page.getByRole('slider').getAttribute('aria-valuetext');
    const first = await position();
    // The first step may only align a batch that is in view already.
    await page.getByRole('button', { name: 'Next batch' }).click();
    await page.getByRole('button', { name: 'Next batch' }).click();
    assert.notEqual(await position(), first);
    const drawn = await page.locator('.arrow').count();
    assert.ok(drawn > 0 && drawn < 1000, `${drawn} arrows are drawn`);
    assert.deepEqual(problems, []);
  });
});
