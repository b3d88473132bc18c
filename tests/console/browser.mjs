// The page and the ensemble that all tests share, and the steps that they have in common.

import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { createRequire } from 'node:module';
import { basename, join } from 'node:path';
import { after, test } from 'node:test';

import { Client, PATIENCE, startEnsemble } from './ensemble.mjs';

/** @type {typeof import('playwright-core')} */
const { chromium } = createRequire(import.meta.url)('playwright-core');

export const { QUORATE_PROGRAM = 'target/debug/quorate-server', QUORATE_SCREENSHOTS, QUORATE_ASSETS } = process.env;
export const [EPHEMERAL, EPHEMERAL_SEQUENTIAL] = [1, 3];

export const servers = await startEnsemble(QUORATE_PROGRAM);
export const [{ url }] = servers;
// The console runs on the first server, so what `local` has written is visible in it at once.
export const [local, remote] = await Promise.all(servers.slice(0, 2).map((server) => Client.connect(server.client)));
export const browser = await chromium.launch({
  executablePath: execSync('command -v chromium', { encoding: 'utf8' }).trim(),
  args: ['--disable-gpu', '--disable-quic'],
});
export const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
page.setDefaultTimeout(PATIENCE);
/** @type {string[]} */
const errors = [];
page.on('pageerror', (error) => errors.push(error.message));
page.on('console', (message) => message.text().includes('Content Security Policy') && errors.push(message.text()));
if (QUORATE_ASSETS) {
  await page.context().route(/\/console(\/\w+\.\w+)?$/, (route, request) =>
    route.fulfill({ path: join(QUORATE_ASSETS, basename(request.url()).replace(/^console$/, 'console.html')) }));
}
after(async () => {
  [local, remote].forEach((client) => client.socket.destroy());
  await browser.close();
});

/**
 * Defines a test that also fails on a script error, and leaves a screenshot.
 * @param {string} name
 * @param {() => Promise<void>} body
 */
export const check = (name, body) => test(name, async () => {
  try {
    await body();
    assert.deepEqual(errors.splice(0), []);
  } finally {
    if (QUORATE_SCREENSHOTS) await page.screenshot({ path: join(QUORATE_SCREENSHOTS, `${name.replace(/\W+/g, '-')}.png`) });
  }
});

/** @param {string} name */
export const press = (name) => page.getByRole('button', { name, exact: true }).click();
/** @param {string | RegExp} text */
export const see = (text) => page.locator('main').getByText(text).first().waitFor();
/** @param {string} path */
export const inOutline = (path) => page.locator('.outline').getByTitle(path, { exact: true });
export const area = page.getByRole('textbox', { name: 'Data' });

/** @param {string} path */
export async function open(path) {
  await page.goto(`${url}/console#/tree?path=${encodeURIComponent(path)}`);
  await inOutline(path).and(page.locator('[aria-current]')).waitFor();
}

/** @param {string} title */
export const card = (title) => page.locator('.cards > li').filter({ has: page.getByRole('heading', { name: title, exact: true }) });

/** @param {string} text */
export const problem = (text) => page.getByRole('list', { name: 'Problems' }).getByRole('listitem').filter({ hasText: text });

/**
 * Edits the real responses of a data route.
 * @param {string} what
 * @param {(json: any) => void} change
 */
export const amend = (what, change) => page.route(`**/console/data/${what}*`, async (route) => {
  const response = await route.fetch();
  const json = await response.json();
  change(json);
  await route.fulfill({ json });
});

/** @param {string} password */
export async function logIn(password, user = 'user1') {
  await page.getByLabel('User').fill(user);
  await page.getByLabel('Password').fill(password);
  await press('Log in');
}

/**
 * Runs `body` while these servers do not respond.
 * @param {{signal: (name: NodeJS.Signals) => void}[]} hung
 * @param {() => Promise<void>} body
 */
export async function whileHung(hung, body) {
  hung.forEach((server) => server.signal('SIGSTOP'));
  try {
    await body();
  } finally {
    hung.forEach((server) => server.signal('SIGCONT'));
  }
}
