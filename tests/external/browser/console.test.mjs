// The console of a real `quorate demo`. The tests share its cluster, and run in order: a liar stays flagged.

import assert from 'node:assert/strict';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { checkLayout, hasFocus, launchBrowser, openTab, runQuorate, savePartAbove, startDemo, tabTo, until } from './support.mjs';

let directory, demo, url, gateway, browser, page, problems;

const isOwn = (address) => new URL(address).origin === new URL(url).origin;
const button = (name) => page.getByRole('button', { name, exact: true });
const region = (name) => page.getByRole('region', { name, exact: true });
const tab = (name) => page.getByRole('link', { name, exact: true });
const count = async (id) => Number((await page.locator(`#${id}`).textContent()).replaceAll(',', ''));
const replicaNames = () => region('Replicas').locator('tbody th > :first-child').allTextContents();
const primaryTile = () => page.locator('.tile', { hasText: 'Primary' });

async function put(key, value) {
  const body = JSON.stringify({ key: Buffer.from(key).toString('base64'), value: Buffer.from(value).toString('base64') });
  const response = await fetch(`http://${gateway}/v3/kv/put`, { method: 'POST', headers: { 'Content-Type': 'application/json' }, body });
  assert.equal(response.status, 200, await response.text());
}

/** Waits until the Cluster view shows a healthy cluster, and returns its primary, backups and view. */
async function healthyCluster() {
  await tab('Cluster').click();
  await region('Verdict').getByRole('heading', { name: 'Healthy' }).waitFor();
  const [, primary, view] = await until('there is a primary', async () => (await primaryTile().innerText()).match(/(\S+)\s+view (\d+)/));
  return { primary, view: Number(view), backups: (await replicaNames()).filter((name) => name !== primary) };
}

async function requireNoLostWrite() {
  const acknowledged = await count('acknowledged');
  await until('further writes are acknowledged and read back', async () => (await count('checked')) > acknowledged + 1);
  assert.equal(await count('lost'), 0);
}

describe('the console of a demo', () => {
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-browser-'));
    demo = startDemo(join(directory, 'demo'));
    ({ url, gateway } = await demo.ready);
    browser = await launchBrowser();
    ({ page, problems } = await openTab(browser, isOwn));
    await page.goto(url);
  });

  after(async () => {
    await Promise.all([browser?.close(), demo.stop()]);
    await rm(directory, { recursive: true });
  });

  test('shows a healthy cluster, and takes the token out of the URL', async () => {
    assert.equal((await healthyCluster()).backups.length, 3);
    await until('all connections are drawn', async () => (await page.locator('.topology .is-up').count()) === 12);
    await region('Load and latency').getByText(/^[\d.,]+ ms$/).waitFor();
    await region('Load and latency').locator('figcaption', { hasText: 'deliberately light' }).waitFor();
    assert.doesNotMatch(page.url(), /token/);
    await checkLayout(page, 'cluster');
  });

  test('shows nothing without the right token', async () => {
    const stranger = await openTab(browser, isOwn);
    const { origin } = new URL(url);
    await stranger.page.goto(origin);
    await stranger.page.getByRole('heading', { name: 'This console needs a token' }).waitFor();
    await checkLayout(stranger.page, 'no-token');
    await stranger.page.goto(`${origin}/#token=${'0'.repeat(64)}`);
    await stranger.page.getByRole('heading', { name: 'The console refused this token' }).waitFor();
    assert.equal((await fetch(`${origin}/api/cluster`)).status, 401);
    await stranger.page.getByLabel('Token or URL').fill(url);
    await stranger.page.keyboard.press('Enter');
    await stranger.page.getByRole('region', { name: 'Verdict' }).waitFor();
    await stranger.page.close();
    assert.deepEqual(stranger.problems, []);
  });

  test('shows hostile keys and values as text, as they are written', async () => {
    const markup = '<img src=x onerror=alert(1)><script>alert(2)</script>';
    await tab('Data').click();
    const search = page.getByLabel('Key prefix');
    await search.fill('evil/');
    await region('Keys').getByText('No keys here').waitFor();
    await put(`evil/${markup}\u202egnp.exe`, `${markup}\u001b[2J${'W'.repeat(3000)}`);
    await put(Buffer.from([...Buffer.from('evil/'), 0xff]), Buffer.from([0xc3, 0x28]));
    await region('Latest changes').getByText('c328').waitFor();
    assert.ok(await hasFocus(search), 'an update took the focus');
    await region('Keys').getByRole('button', { name: 'onerror' }).click();
    assert.equal(await page.locator('.key-name').textContent(), `evil/${markup}\\u{202e}gnp.exe`);
    assert.ok((await page.locator('.value').textContent()).startsWith(`${markup}\\u{1b}[2JWWW`));
    assert.equal(await page.locator('main img, main script').count(), 0);
    await checkLayout(page, 'data-hostile');
  });

  test('shows who agreed to each change of the demo\'s record', async () => {
    await tab('Data').click();
    await page.getByLabel('Key prefix').fill('contracts/');
    await region('Keys').getByRole('button', { name: 'contracts/fee' }).click();
    const history = page.getByRole('group', { name: 'History' }).locator('tbody tr');
    await history.filter({ hasText: /120.*acme, bolt/ }).waitFor();
    await history.filter({ hasText: /100.*acme, cora/ }).waitFor();
    assert.equal(await history.count(), 2);
    await checkLayout(page, 'data-record');
  });

  test('shows a key\'s history and writers', async () => {
    await page.getByLabel('Key prefix').fill('');
    await region('Keys').getByRole('button', { name: 'bolt/payments/daily-limit' }).click();
    const history = page.getByRole('group', { name: 'History' }).locator('tbody tr');
    await history.filter({ hasText: '5000' }).waitFor();
    await put('bolt/payments/daily-limit', '9000');
    await history.filter({ hasText: '9000' }).waitFor();
    assert.deepEqual(await history.locator('td:nth-child(2)').allTextContents(), ['9000', '7500', '5000']);
    assert.deepEqual(await history.locator('td:nth-child(3) .muted').allTextContents(), ['acme', 'acme', 'bolt']);
    assert.deepEqual(await history.locator('td:nth-child(4)').allTextContents(), ['alone', 'alone', 'alone']);

    // A history is ordered like a write, so an unchanged key must not ask for it again.
    const isAboutKey = (request) => /api\/(key|history)\?/.test(request.url());
    for (let poll = 0; poll < 2; poll += 1) assert.match((await page.waitForRequest(isAboutKey)).url(), /api\/key/);
  });

  test('downloads a receipt, verifies it, and refuses a changed one', async () => {
    const downloading = page.waitForEvent('download');
    await button('Download receipt with history').click();
    await page.getByText('Receipt saved.').waitFor();
    const receipt = await readFile(await (await downloading).path());
    const verifier = region('Verify a file');
    const field = (label) => verifier.getByLabel(label, { exact: true });
    const choose = () => verifier.locator('input[type=file]').setInputFiles({ name: 'limit.receipt', mimeType: 'application/octet-stream', buffer: receipt });
    await field('Question').selectOption('history');
    await field('Key').fill('bolt/payments/daily-limit');
    await verifier.getByLabel('Maximum age').fill('1d');
    await choose();
    await verifier.getByText('The whole history of the key "bolt/payments/daily-limit"').waitFor();
    await checkLayout(page, 'data');

    await field('Question').selectOption('state');
    await field('Value').fill('7500');
    await choose();
    await verifier.getByText('Not proven.').waitFor();
    await verifier.getByText('NOT in the state that you asked about').waitFor();

    await field('Value').fill('');
    await field('Party (optional)').fill('acme');
    await choose();
    await verifier.getByText('held "9000" at').waitFor();

    const earlier = page.getByRole('group', { name: 'History' }).locator('tbody tr').nth(1);
    await field('Question').selectOption('change');
    await field('Value').fill('7500');
    await field('Revision (optional)').fill(await earlier.getAttribute('data-key'));
    await choose();
    await verifier.getByText('had been CHANGED again').waitFor();

    const changed = Buffer.from(receipt.toString('latin1').replace('9000', '9999'), 'latin1');
    assert.notDeepEqual(changed, receipt);
    const dataTransfer = await page.evaluateHandle((bytes) => {
      const transfer = new DataTransfer();
      transfer.items.add(new File([new Uint8Array(bytes)], 'changed.receipt'));
      return transfer;
    }, [...changed]);
    await page.locator('main').dispatchEvent('drop', { dataTransfer });
    await verifier.getByText('the receipt was changed').waitFor();
  });

  test('shows a proposal with its diff and approvals', async () => {
    await tab('Governance').click();
    const proposal = page.locator('.proposal', { hasText: '1 approval, 3 required' });
    await proposal.getByRole('button', { name: 'Show diff' }).click();
    await proposal.locator('.diff').first().waitFor();
    assert.match((await proposal.locator('ins').allTextContents()).join('\n'), /may read and write keys under "prices\/"/);
    // Every replica belongs to a party, and so does every client except client-0.
    assert.doesNotMatch(await page.locator('main').textContent(), /nobody(?!0client-0 \([^)]*\)(?!,))/);
    assert.match(await proposal.locator('.command code').textContent(), /proposal approve/);

    // The parties' powers appear only in a proposal that changes them, unlike the demo's own.
    assert.equal(await proposal.locator('table').count(), 0);
    const cwd = join(directory, 'demo');
    await runQuorate(cwd, 'client rights dune --add rw:reports/ --admin-key keys/admin-dune.key');
    const grant = page.locator('.proposal', { hasText: 'dune/1' });
    await grant.getByRole('button', { name: 'Show diff' }).click();
    assert.match(await grant.locator('table').textContent(), /dune1dune/);
    await checkLayout(page, 'governance');
  });

  test('shows a policy, and who has consented to a change', async () => {
    const cwd = join(directory, 'demo');
    await runQuorate(cwd, 'consent request --put contracts/fee 150');
    const request = page.locator('.request', { hasText: '1 approval, 2 required' });
    await request.getByRole('button', { name: 'Show diff' }).click();
    assert.match(await request.locator('ins').textContent(), /150/);
    assert.match(await page.locator('table', { hasText: 'Policy' }).textContent(), /contracts\/.*2 of acme, bolt, cora/);
    await checkLayout(page, 'consent');
  });

  test("keeps a party's request in sight while another party floods", async () => {
    const cwd = join(directory, 'demo');
    for (let index = 0; index < 21; index += 1) {
      await runQuorate(cwd, `consent request --put contracts/${index} ${'\n'.repeat(100_000)}`, 'config/client-bolt.toml');
    }
    const flood = region('Change requests of bolt');
    await flood.getByRole('button', { name: 'Show all 21' }).waitFor();
    assert.equal(await flood.locator('.request').count(), 5);
    assert.match(await region('Change requests of acme').textContent(), /contracts\/fee/);

    await flood.getByRole('button', { name: 'Show diff' }).first().click();
    await flood.getByText('This diff is incomplete.').waitFor();
    assert.equal(await page.locator('ins').count(), 200);
    await flood.getByRole('button', { name: 'Hide diff' }).click();
    await flood.getByRole('button', { name: 'Show all 21' }).click();
    assert.equal(await flood.locator('.request').count(), 21);
    await flood.getByRole('button', { name: 'Show fewer' }).click();
    await checkLayout(page, 'consent-flood');
  });

  test('explains a batch to someone with only a keyboard', async () => {
    await tabTo(page, tab('Protocol'));
    await page.keyboard.press('Enter');
    await page.locator('.phase', { hasText: 'commit' }).first().waitFor();
    await tabTo(page, page.getByRole('application'));
    await until('a commit is selected', async () => {
      for (let presses = 0; presses < 3; presses += 1) await page.keyboard.press('ArrowRight');
      return (await region('Explanation').locator('h3').textContent()) === 'Commit';
    });
    assert.match(await region('Explanation').textContent(), /needs 3 matching commits/);
    await button('Follow live').waitFor();
    assert.equal(await page.locator('.names .role').count(), 1);

    const [scene, before] = [await page.locator('.scene').innerHTML(), await count('acknowledged')];
    await page.waitForResponse(/api\/trace/);
    await until('the load has written more', async () => (await count('acknowledged')) > before);
    assert.equal(await page.locator('.scene').innerHTML(), scene, 'the paused diagram moved');
    assert.ok(await hasFocus(page.getByRole('application')), 'an update took the focus');
    await checkLayout(page, 'protocol-selected');
    await page.keyboard.press('Space');
    await region('Explanation').getByText('Select any arrow').waitFor();
    await checkLayout(page, 'protocol');
  });

  test('follows the colour scheme of the system, or the toggle', async () => {
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await page.emulateMedia({ colorScheme: 'dark' });
    assert.notEqual(await background(), light);
    await button('Dark mode').click();
    assert.equal(await background(), light);
    await page.emulateMedia({ colorScheme: 'light' });
    await page.evaluate(() => delete document.documentElement.dataset.theme);
  });

  test('shows the view change after the primary is killed, and loses no write', async () => {
    const { primary, view } = await healthyCluster();
    await tab('Protocol').click();
    // The live diagram moves on after some seconds, which a busy machine could miss. So the page pauses it.
    await page.getByRole('application').evaluate((scene, previous) => new MutationObserver((_, observer) => {
      const views = [...scene.querySelectorAll('.band.kind-view-change')].map((band) => Number(band.textContent.match(/\d+$/)));
      if (!views.some((shown) => shown > previous)) return;
      observer.disconnect();
      document.querySelector('.follow').click();
    }).observe(scene, { childList: true }), view);
    await button(`Kill ${primary}`).click();
    await button('Follow live').waitFor();
    await until('the diagram shows the new-view', async () => {
      if ((await page.locator('.arrow.kind-new-view').count()) > 0) return true;
      // The view change is wider than the screen, or was not over when the diagram paused.
      await button('Follow live').click();
      await page.getByRole('slider').press('End');
      await button('Previous view change').click({ force: true });
      await button('Zoom out').click({ force: true });
    });
    await checkLayout(page, 'view-change');

    await tab('Cluster').click();
    await region('Replicas').getByRole('row', { name: primary }).getByText('unreachable', { exact: true }).waitFor();
    await until('another replica is primary', async () => ![primary, 'None'].includes(await primaryTile().locator('.figure').textContent()));
    await checkLayout(page, 'cluster-degraded');
    await button(`Heal ${primary}`).click();
    await healthyCluster();
    await requireNoLostWrite();
  });

  test('names a liar and no other replica, and loses no write', async () => {
    const liar = (await healthyCluster()).backups.at(-1);
    await page.getByLabel('Behaviour of a corrupt replica').selectOption('client-liar');
    await button(`Corrupt ${liar}`).click();
    await region('Replicas').getByRole('row', { name: liar }).getByText(/wrong answer/).waitFor();
    await region('Verdict').getByText(liar).first().waitFor();
    await requireNoLostWrite();
    await until('the restarted liar is connected again', async () => (await page.locator('.topology .is-up').count()) === 12);
    assert.deepEqual((await page.locator('.topology .node.bad .name').allTextContents()).map((label) => label.split(' ')[0]), [liar]);
    assert.equal(await page.locator('#guarantee').textContent(), '');
    await checkLayout(page, 'cluster-liar');
    await savePartAbove(page, region('Replicas'), 'cluster-liar-top');
  });

  // It comes before the next test, because nothing is promised beyond f faults.
  test('has a cluster whose verdict passes', async () => {
    const headers = { Authorization: `Bearer ${new URL(url).hash.replace('#token=', '')}` };
    const response = await fetch(new URL('/api/verdict', url), { headers });
    assert.deepEqual(await response.json(), { has_passed: true, findings: [] });
  });

  test('says which guarantee is gone beyond f faults', async () => {
    const honest = await page.locator('.targets li:not(:has(.pill)) strong').first().textContent();
    await button(`Pause ${honest}`).click();
    await page.getByRole('alert').getByText(/Liveness is gone.*Safety holds/).waitFor();
    await button(`Corrupt ${honest}`).click();
    await page.getByRole('alert').getByText('Safety is gone').waitFor();
    await checkLayout(page, 'guarantee-lost');
    await button(`Heal ${honest}`).click();
    await page.getByText('Too many faults').waitFor({ state: 'detached' });
  });

  test('says that its data is old when the console has stopped', async () => {
    await demo.stop();
    await page.getByText('Disconnected.').waitFor();
    await checkLayout(page, 'disconnected');
  });

  test('caused no error, policy violation or foreign request', () => assert.deepEqual(problems, []));
});
