// No page shows old state as current.

import assert from 'node:assert/strict';

import {
  card, check, EPHEMERAL_SEQUENTIAL, inOutline, local, open, page, problem, see, servers, url, whileHung,
} from './browser.mjs';

const banner = page.locator('#banner');
/** @param {RegExp} text */
const warning = (text) => banner.filter({ hasText: text }).waitFor();
const noWarning = () => banner.filter({ hasNotText: /\w/ }).waitFor({ state: 'attached' });
const selection = () => page.evaluate(() => String(getSelection()));

check('page is updated around selected text and a focused field', async () => {
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize({ width: 1280, height: 800 });
  await local.create('/turns');
  for (const name of ['first', 'second', 'third']) await local.create('/turns/_c_1-lock-', name, EPHEMERAL_SEQUENTIAL);
  await page.goto(`${url}/console#/recipes?path=/turns`);
  await card('Lock /turns').getByRole('heading').selectText();
  await local.delete('/turns/_c_1-lock-0000000000');
  await card('Lock /turns').filter({ hasText: 'Held bysecond' }).waitFor();
  assert.equal(await selection(), 'Lock /turns');

  const field = page.getByLabel('Under path');
  await field.fill('/tu');
  await local.delete('/turns/_c_1-lock-0000000001');
  await card('Lock /turns').filter({ hasText: 'Held bythird' }).waitFor();
  await page.keyboard.type('x');
  assert.equal(await field.inputValue(), '/tux');
});

check('recipes of a deleted path disappear', async () => {
  await local.createAll(['/gone']);
  await local.create('/gone/_c_1-lock-', 'holder', EPHEMERAL_SEQUENTIAL);
  await page.goto(`${url}/console#/recipes?path=/gone`);
  await card('Lock /gone').waitFor();
  for (const path of ['/gone/_c_1-lock-0000000000', '/gone']) await local.delete(path);
  await see('The znode does not exist.');
  assert.equal(await page.locator('.cards > li').count(), 0);
});

check('task filter keeps its text when the cluster changes', async () => {
  await page.goto(`${url}/console#/recipes?path=/store`);
  const field = page.getByRole('searchbox', { name: 'Task filter' });
  await field.fill('region-');
  await local.delete('/store/election/_c_1-latch-0000000000');
  await card('Cluster /store').filter({ hasNotText: 'Standby' }).waitFor();
  await page.keyboard.type('61\n');
  await see('The filter matches 1 of');
});

check('tree filter shows current matches', async () => {
  await local.create('/needle-1');
  await open('/turns');
  const filter = page.getByRole('searchbox', { name: 'Filter' });
  await filter.fill('needle');
  await see('1 match');
  await local.delete('/needle-1');
  await local.create('/needle-2');
  await inOutline('/needle-2').waitFor();
  assert.equal(await inOutline('/needle-1').count(), 0);
  await filter.fill('');
});

check('slow page shows its age', async () => {
  await page.route('**/console/data/znode*', () => {});
  await page.locator('header').getByText(/updated \d+ s ago/).waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

check('warning outlasts a view that is older than the recovery', async () => {
  await open('/turns');
  await page.route('**/console/data/status*', (route) => route.abort());
  await warning(/not responding/);
  const recovery = page.waitForResponse('**/console/data/status*');
  /** @type {import('playwright-core').Route[]} */
  const held = [];
  await page.route('**/console/data/znode*', (route) => held.push(route));
  await page.unroute('**/console/data/status*');
  await (await recovery).finished();
  await page.evaluate(() => new Promise(requestAnimationFrame));
  assert.match(await banner.innerText(), /not responding/);
  await Promise.all(held.splice(0).map((route) => route.continue()));
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  await noWarning();
});

check('page says that its server does not respond, and recovers', async () => {
  await page.getByRole('link', { name: 'Ensemble' }).click();
  await page.getByRole('cell', { name: 'leader' }).waitFor();
  await whileHung([servers[0]], async () => {
    await warning(/not responding.*the state of \d+ s ago/);
    await page.locator('main.old').waitFor();
  });
  await noWarning();
  await page.locator('main:not(.old)').waitFor();
});

check('page says that the other members hang, and keeps refreshing', async () => {
  await whileHung(servers.slice(1), async () => {
    await warning(/cannot reach a quorum.*at least \d+ s old/);
    await problem('Server 3 is down').waitFor();
    await problem('quorum').first().waitFor();
    assert.equal(await page.locator('td[data-label^=Lag]').last().textContent(), '');
    await page.waitForRequest('**/console/data/health*', { timeout: 15_000 });
  });
  await noWarning();
});

// These tests come last, because the ensemble does not recover from them.
check('problems include missing members and a lost quorum', async () => {
  await page.setViewportSize({ width: 390, height: 800 });
  await page.getByRole('heading', { name: 'Members' }).selectText();
  servers.slice(1).forEach((server) => server.signal('SIGKILL'));
  await problem('Server 3 is down').waitFor();
  await problem('No quorum').getByText('Start the missing servers: 2, 3.').waitFor();
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
});

check('every page says that its server has no leader', async () => {
  await page.setViewportSize({ width: 1280, height: 800 });
  for (const view of ['load', 'sessions', 'tree?path=/turns', 'recipes?path=/turns']) {
    await page.goto(`${url}/console#/${view}`);
    await page.reload();
    await warning(/has no leader.*at least \d+ s old/);
  }
});
