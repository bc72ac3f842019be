// A browser that records whatever a page must never do, and the binary under test.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import { join, resolve as resolvePath } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

// Unlike `import`, this finds the package in NODE_PATH, outside the source tree.
const { chromium } = createRequire(import.meta.url)('playwright-core');

export const { QUORATE } = process.env;
const { CHROMIUM, SCREENSHOTS } = process.env;
/** Suits a very busy machine. */
const TIMEOUT_MS = 90_000;
const WIDE = { width: 1280, height: 760 };
const NARROW = { width: 380, height: 760 };

export const launchBrowser = () => chromium.launch({ executablePath: CHROMIUM, chromiumSandbox: false });

/** A new tab without storage. `problems` collects errors, policy violations, dialogs and requests that `isOwn` rejects. */
export async function openTab(browser, isOwn) {
  const page = await browser.newPage({ viewport: WIDE, colorScheme: 'light', reducedMotion: 'reduce', locale: 'en-US' });
  page.setDefaultTimeout(TIMEOUT_MS);
  const problems = [];
  page.on('pageerror', (error) => problems.push(error.stack));
  page.on('dialog', (dialog) => problems.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on('request', (request) => isOwn(request.url()) || problems.push(`request to ${request.url()}`));
  page.on('console', (message) => {
    // Chromium logs each error status, but the API refuses requests by design, and the page shows why.
    const isRefusal = message.text().startsWith('Failed to load resource') && message.location().url.includes('/api/');
    if (message.type() === 'error' && !isRefusal) problems.push(`${message.text()} at ${message.location().url}`);
  });
  return { page, problems };
}

/** Waits until `condition` gives a true value, and returns it. */
export async function until(what, condition) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    const value = await condition();
    if (value) return value;
    assert.ok(Date.now() < deadline, `timed out waiting until ${what}`);
    await sleep(100);
  }
}

export const hasFocus = (locator) => locator.evaluate((element) => element === document.activeElement);

export async function tabTo(page, locator) {
  for (let presses = 0; presses < 100; presses += 1) {
    await page.keyboard.press('Tab');
    if (await hasFocus(locator)) return;
  }
  assert.fail(`the Tab key does not reach ${locator}`);
}

async function resize(page, size) {
  await page.setViewportSize(size);
  // The pictures are drawn again in the frame after the new layout.
  await page.evaluate(async () => {
    for (let frames = 0; frames < 3; frames += 1) await new Promise(requestAnimationFrame);
  });
}

/** Requires that the current view fits a wide and a narrow screen, and saves screenshots of it if they are wanted. */
export async function checkLayout(page, name) {
  const save = (suffix, fullPage) => SCREENSHOTS && page.screenshot({ path: join(SCREENSHOTS, `${name}${suffix}.png`), fullPage });
  const overflow = () => page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  assert.ok((await overflow()) <= 0, `${name} is wider than ${WIDE.width} px`);
  if (SCREENSHOTS) {
    await page.evaluate(() => scrollTo(0, 0));
    await page.mouse.move(0, 0);
    await save('', false);
    await page.emulateMedia({ colorScheme: 'dark' });
    await save('-dark', true);
    await page.emulateMedia({ colorScheme: 'light' });
  }
  await resize(page, NARROW);
  await save('-narrow', true);
  const narrowOverflow = await overflow();
  await resize(page, WIDE);
  assert.ok(narrowOverflow <= 0, `${name} is ${narrowOverflow} px wider than ${NARROW.width} px`);
}

/** Saves a screenshot of the page above an element, if screenshots are wanted. */
export async function savePartAbove(page, locator, name) {
  if (!SCREENSHOTS) return;
  await page.evaluate(() => scrollTo(0, 0));
  const clip = { x: 0, y: 0, width: WIDE.width, height: Math.floor((await locator.boundingBox()).y) - 1 };
  await page.screenshot({ path: join(SCREENSHOTS, `${name}.png`), clip });
}

/** Runs a command in the directory of a demo, by default as its first client. */
export function runQuorate(cwd, command, config = 'config/client-acme.toml') {
  const words = command.split(' ');
  return promisify(execFile)(resolvePath(QUORATE), [...words, '--config', config, '--timeout', `${TIMEOUT_MS}ms`], { cwd });
}

/** Starts `quorate demo`. `ready` resolves to the addresses that it prints. */
export function startDemo(directory) {
  const child = spawn(QUORATE, ['demo', '--dir', directory], { stdio: ['ignore', 'pipe', 'inherit'] });
  const exited = once(child, 'exit');
  const ready = new Promise((resolve, reject) => {
    let output = '';
    createInterface(child.stdout).on('line', (line) => {
      output += `${line}\n`;
      const [url, gateway] = [/^Console: (\S+)$/m, /^etcd gateway: (\S+)$/m].map((pattern) => output.match(pattern)?.[1]);
      if (url && gateway) resolve({ url, gateway });
    });
    exited.then(([code]) => reject(new Error(`the demo exited with ${code}:\n${output}`)), reject);
  });
  const stop = () => {
    child.kill('SIGTERM');
    return exited;
  };
  return { ready, stop };
}
