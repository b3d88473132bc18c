// Tests the web console in Chromium, on three real servers. `.ci/run browser` runs this file.
//
// QUORATE_PROGRAM      the server
// QUORATE_SCREENSHOTS  the directory for a screenshot of each test
// QUORATE_CHILDREN     the number of children of the large znode
// QUORATE_ASSETS       if set, the browser loads the console's files from this directory, so that
//                      changing them needs no build

import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { basename, join } from 'node:path';
import { after, test } from 'node:test';

import { Client, PATIENCE, startEnsemble } from './ensemble.mjs';

/** @type {typeof import('playwright-core')} */
const { chromium } = createRequire(import.meta.url)('playwright-core');

const { QUORATE_PROGRAM = 'target/debug/quorate-server', QUORATE_SCREENSHOTS, QUORATE_ASSETS } = process.env;
const CHILDREN = Number(process.env.QUORATE_CHILDREN ?? 1500);
const [EPHEMERAL, EPHEMERAL_SEQUENTIAL] = [1, 3];

const servers = await startEnsemble(QUORATE_PROGRAM);
const [{ url }] = servers;
// The console runs on the first server, so what `local` has written is visible in it at once.
const [local, remote] = await Promise.all(servers.slice(0, 2).map((server) => Client.connect(server.client)));
const browser = await chromium.launch({
  executablePath: execSync('command -v chromium', { encoding: 'utf8' }).trim(),
  args: ['--disable-gpu', '--disable-quic'],
});
const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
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
const check = (name, body) => test(name, async () => {
  try {
    await body();
    assert.deepEqual(errors.splice(0), []);
  } finally {
    if (QUORATE_SCREENSHOTS) await page.screenshot({ path: join(QUORATE_SCREENSHOTS, `${name.replace(/\W+/g, '-')}.png`) });
  }
});

/** @param {string} name */
const press = (name) => page.getByRole('button', { name, exact: true }).click();
/** @param {string | RegExp} text */
const see = (text) => page.locator('main').getByText(text).first().waitFor();
/** @param {string} path */
const inOutline = (path) => page.locator('.outline').getByTitle(path, { exact: true });
const area = page.getByRole('textbox', { name: 'Data' });

/** @param {string} path */
async function open(path) {
  await page.goto(`${url}/console#/tree?path=${encodeURIComponent(path)}`);
  await inOutline(path).and(page.locator('[aria-current]')).waitFor();
}

/** @param {string} path */
async function edit(path) {
  await open(path);
  await press('Edit data');
}

/** Saves, and waits until the page has been rendered again. */
async function save() {
  const before = await page.locator('.split').elementHandle();
  await press('Save');
  await before?.waitForElementState('hidden');
}

/**
 * Types at a position of the text area.
 * @param {number} position
 * @param {string[]} keys
 */
async function typeAt(position, ...keys) {
  await area.evaluate((/** @type {HTMLTextAreaElement} */ element, at) => element.setSelectionRange(at, at), position);
  for (const key of keys) await area.press(key);
}

check('login rejects a wrong password and shows the ensemble', async () => {
  await page.goto(url);
  for (const password of ['wrong', '12345']) {
    await page.getByLabel('User').fill('user1');
    await page.getByLabel('Password').fill(password);
    await press('Log in');
    await page.getByText(password === 'wrong' ? 'Access denied' : '1 (this server)').waitFor();
  }
  await page.getByRole('cell', { name: 'leader' }).waitFor();
});

/** @param {string} text */
const problem = (text) => page.getByRole('list', { name: 'Problems' }).getByRole('listitem').filter({ hasText: text });

/**
 * Edits the real responses of a data route.
 * @param {string} what
 * @param {(json: any) => void} change
 */
const amend = (what, change) => page.route(`**/console/data/${what}*`, async (route) => {
  const response = await route.fetch();
  const json = await response.json();
  change(json);
  await route.fulfill({ json });
});

check('problems are absent from a healthy ensemble', async () => {
  for (const row of [1, 2, 3]) {
    await page.getByRole('table', { name: 'Members' }).getByRole('row').nth(row).getByText(/\d [KMGT]iB/).waitFor();
  }
  // The disk of the machine that runs this test may be nearly full.
  await amend('health', (health) => {
    for (const gauges of health) gauges.disk_free_bytes = 2 ** 40;
  });
  await page.reload();
  await see('No problems were found.');
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

check('members that cannot be asked have no number of connections', async () => {
  await amend('members', (members) => {
    Object.assign(members[0], { connections: null });
    Object.assign(members[1], { connections: '7' });
  });
  await page.reload();
  const cells = page.getByRole('table', { name: 'Members' }).locator('td[data-label=Connections]');
  await cells.getByText('7', { exact: true }).last().waitFor();
  assert.deepEqual((await cells.allTextContents()).slice(1), ['', '7']);
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

check('problems include lag, disk space and another ensemble', async () => {
  // These faults are too expensive to cause here.
  await amend('ensemble', ({ server }) => Object.assign(server, { mode: 'leader', zxid: '0x100010000' }));
  await amend('members', (members) => {
    Object.assign(members[0], { mode: 'follower', zxid: '0x100000000' });
    Object.assign(members[1], { mode: 'follower', zxid: '0x10000ff00' });
  });
  await amend('health', (health) => {
    health[0].disk_free_bytes = 0;
    health[1].foreign_servers = 1;
    health[2] = { id: 3, why: 'add mntr to its 4lw.commands.whitelist' };
  });
  await page.reload();
  await problem('Server 1 has little disk space').waitFor();
  await problem('Server 2 is contacted by a server of another ensemble').waitFor();
  await see(/Server 3 was not checked .*: add mntr/);
  assert.equal(await problem('Server 3').count(), 0);
  await problem('Server 2 lags').getByRole('link').click();
  await page.locator('tr:has(.target)').getByText('65,536').waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

check('editor writes nothing if nothing was edited', async () => {
  await local.create('/config');
  for (const [name, data] of Object.entries({ crlf: 'a=1\r\nb=2\r\n', unset: null })) {
    await local.create(`/config/${name}`, data);
    await edit(`/config/${name}`);
    await save();
    assert.deepEqual(await local.get(`/config/${name}`), { data, version: 0 });
  }
  await local.create('/config/binary', Buffer.of(0xff, 0));
  await open('/config/binary');
  assert.equal(await page.getByRole('button', { name: 'Edit data' }).count(), 0);
});

check('editor keeps every byte that was not edited', async () => {
  await local.create('/config/mixed', '\ufeffa\r\nb\n\rc\0\r\n\nd');
  await edit('/config/mixed');
  await typeAt(10, 'y');
  await typeAt(9, 'Backspace');
  await typeAt(2, 'Enter', 'x');
  await save();
  assert.equal((await local.get('/config/mixed')).data, '\ufeffa\r\nx\r\nb\n\rc\0\nyd');
});

check('editor does not overwrite a concurrent change', async () => {
  await edit('/config/crlf');
  await area.fill('mine');
  await local.set('/config/crlf', 'theirs');
  await press('Save');
  await see('modified since it was loaded');
  assert.equal((await local.get('/config/crlf')).data, 'theirs');
});

check('editor stores invalid JSON only after a confirmation', async () => {
  const stored = '{"pause_ms":50,"id":12345678901234567890,"regions":["eu","us"],"limits":{}}';
  await local.create('/config/service', stored);
  await open('/config/service');
  await see('"id": 12345678901234567890,');
  await press('Edit data');
  await typeAt(stored.length, 'Backspace');
  await see('This is not valid JSON');
  await press('Save');
  await page.getByLabel('Store it anyway').check();
  assert.equal((await local.get('/config/service')).version, 0);
  await save();
  assert.equal((await local.get('/config/service')).data, stored.slice(0, -1));

  await local.set('/config/service', stored);
  await see('"pause_ms": 50,');
  await press('Edit data');
  await typeAt(14, ',');
  await see('This is not valid JSON');
});

check('editor creates and deletes a znode', async () => {
  await open('/config');
  await press('Create child');
  await page.getByLabel('Name under').fill('a+b & 100%?');
  await area.fill('[[[');
  await see('This is not valid JSON');
  const deep = '['.repeat(3000) + ']'.repeat(3000);
  await area.fill(deep);
  await press('Create');
  await inOutline('/config/a+b & 100%?').waitFor();
  assert.equal(await page.locator('pre').textContent(), deep);
  await press('Delete');
  await page.locator('form.edit').getByRole('button', { name: 'Delete' }).click();
  await inOutline('/config/a+b & 100%?').waitFor({ state: 'detached' });
  await assert.rejects(local.get('/config/a+b & 100%?'), /-101/);
});

const jobs = Array.from({ length: CHILDREN }, (_, index) => `/jobs/job-${String(index).padStart(6, '0')}`);

check('tree expands a large znode in steps', async () => {
  await local.createAll(['/jobs', ...jobs]);
  await open('/jobs');
  await press('Children of /config');
  await inOutline('/config/crlf').waitFor({ state: 'detached' });
  await press('Children of /jobs');
  await inOutline(jobs[99]).waitFor();
  assert.equal(await inOutline(jobs[100]).count(), 0);
  await press('Show more');
  await see(`200 of ${CHILDREN.toLocaleString('en')}`);
  await inOutline(jobs[199]).click();
  await page.getByRole('heading', { name: basename(jobs[199]) }).waitFor();
  // A link to a znode beyond the listed ones also reveals it.
  await open(jobs[CHILDREN - 1]);
});

check('tree filter finds znodes that are not listed', async () => {
  const filter = page.getByRole('searchbox', { name: 'Filter' });
  await filter.fill('/jobs/');
  await see(`The first 100 of ${CHILDREN.toLocaleString('en')} matches`);
  await filter.fill('');
  await inOutline('/zookeeper').waitFor();
  await filter.fill('JOB-00123');
  await see('10 matches');
  await inOutline(jobs[1234]).click();
  await page.getByRole('heading', { name: basename(jobs[1234]) }).waitFor();
  assert.equal(await filter.inputValue(), 'JOB-00123');
});

check('recipes name a lock holder on another member', async () => {
  await page.getByRole('searchbox', { name: 'Filter' }).fill('');
  await remote.create('/lock');
  await remote.create('/lock/_c_1-lock-', 'billing', EPHEMERAL_SEQUENTIAL);
  await local.create('/lock/_c_2-lock-', 'reports', EPHEMERAL_SEQUENTIAL);
  await page.goto(`${url}/console#/recipes?path=/lock`);
  await see(remote.address);
});

/** @param {string} title */
const card = (title) => page.locator('.cards > li').filter({ has: page.getByRole('heading', { name: title, exact: true }) });

check('recipes separate waiters from holders, and decode queue items', async () => {
  await local.createAll(['', '/db', '/db/leases', '/db/locks', '/mail', '/mail-locks', '/mail-consumers', '/step', '/web']
    .map((path) => `/app${path}`));
  await local.create('/app/db/leases/_c_1-lease-', 'billing', EPHEMERAL_SEQUENTIAL);
  await local.create('/app/db/locks/_c_2-lock-', 'reports', EPHEMERAL_SEQUENTIAL);
  await local.create('/app/mail/queue-0000000000', '\x00\x01\x00\x01\x01\x00\x00\x00\x05hello\x02');
  await local.create('/app/mail-locks/queue-0000000000', '', EPHEMERAL);
  await local.create('/app/mail-consumers/_c_3-lock-', 'mailer', EPHEMERAL_SEQUENTIAL);
  await local.create(`/app/step/${'f'.repeat(32)}`, 'host-1', EPHEMERAL);
  await local.create('/app/web/a', JSON.stringify({ name: 'web', id: 'a', address: 'host-2', port: 80, sslPort: null }), EPHEMERAL);
  await page.goto(`${url}/console#/recipes?path=/app`);
  assert.match(await card('Semaphore /app/db').innerText(), /Permits in use\s+billing.*Waiting\s+reports/s);
  assert.match(await card('Queue /app/mail').innerText(), /claimed: queue-.*\nhello · .*Waiting consumers\s+mailer/s);
  assert.match(await card('Double barrier /app/step').innerText(), /Waiting to enter\s+host-1/);
  assert.match(await card('Service /app/web').innerText(), /host-2/);
  assert.equal(await page.locator('.cards > li').count(), 4);
});

check('recipes show the masters, workers and tasks of a cluster', async () => {
  await local.createAll(['', '/election', '/workers', '/tasks', '/tasks/stray', '/drained', '/drained/b', '/drained/c']
    .map((path) => `/store${path}`));
  for (const id of ['a', 'b']) {
    await local.create('/store/election/_c_1-latch-', `master-${id}`, EPHEMERAL_SEQUENTIAL);
    await local.create(`/store/workers/${id},1`, JSON.stringify({ id, address: `${id}:9000`, capacity: 2, load: 7 }), EPHEMERAL);
  }
  await local.create('/store/backoff', '');
  for (const [id, ends] of Object.entries({ a: -60_000, d: 600_000 })) {
    await local.create(`/store/backoff/${id}`, JSON.stringify({ reason: 'it keeps crashing', until_millis: Date.now() + ends }));
  }
  const failed = { state: 'offline', worker: null, failure: { attempts: 3, worker: 'a,1', error: 'disk full', until_millis: Date.now() + 600_000 } };
  for (const [at, task] of [...Array(60).fill({}), { worker: 'c,1' }, failed].entries()) {
    await local.create(`/store/tasks/region-${at}`, JSON.stringify({ state: 'open', worker: 'a,1', epoch: 1, ...task }));
  }
  await page.goto(`${url}/console#/recipes?path=/store`);
  const text = (await card('Cluster /store').innerText()).replace(/\s+/g, ' ')
    .replace(/0x[0-9a-f]+/g, 'SESSION').replaceAll('less than a minute', 'AGE').replace(/\d{4}-\d\d-\d\d [\d:]{8}/g, 'TIME');
  for (const expected of [
    'Active master master-a', 'Standby masters master-b', 'a live a:9000 60 2 7 SESSION b drained b:9000 0 2 7 SESSION c drained, absent',
    '1 offline, 60 open, 1 orphaned, 1 unreadable', 'region-61 offline AGE 3 TIME disk full region-60 orphaned c', 'and 13 more',
    'd backed off, absent until TIME: it keeps crashing',
  ]) assert.ok(text.includes(expected), `${expected} is not in ${text}`);
  assert.equal(await page.locator('.cards > li').count(), 1);
});

/**
 * Waits for the result of a task filter, and returns the names of the tasks.
 * @param {number} count
 */
async function matchingTasks(count) {
  await see(`The filter matches ${count} of`);
  return page.locator('td[data-label=Task]').allTextContents();
}

check('tasks are filtered, and sorted by their numbers', async () => {
  const filter = page.getByRole('searchbox', { name: 'Task filter' });
  await filter.fill('N-5');
  await filter.press('Enter');
  // These tasks are beyond the ones that the unfiltered page lists.
  assert.equal((await matchingTasks(11)).at(-1), 'region-59');
  await filter.fill('c');
  await filter.press('Enter');
  assert.deepEqual(await matchingTasks(1), ['region-60']);
  await filter.fill('open');
  await filter.press('Enter');
  assert.deepEqual((await matchingTasks(60)).slice(9, 11), ['region-9', 'region-10']);
});

check('problems include penalized workers and unserved tasks', async () => {
  await local.set('/store/backoff/a', JSON.stringify({ stage: 'probation' }));
  await local.createAll(['/idle', '/idle/tasks']);
  await local.create('/idle/tasks/<img>', JSON.stringify({ state: 'offline', worker: null, epoch: 1 }));
  await page.getByRole('link', { name: 'Ensemble' }).click();
  await problem('Worker d of /store is backed off').getByText('it keeps crashing').waitFor();
  await problem('Worker a of /store is on probation').waitFor();
  await problem('Cluster /idle has no master').waitFor();
  await problem('1 task of /idle is unserved').getByText('<img> is offline').waitFor();
  // A drain is intended, so it is not a problem.
  assert.equal(await problem('Worker b').count(), 0);
});

check('problem links to the unserved tasks', async () => {
  await problem('2 tasks of /store are unserved').getByRole('link').click();
  assert.deepEqual(await matchingTasks(2), ['region-61', 'region-60']);
});

check('session shows what it holds and waits for', async () => {
  await page.goto(`${url}/console#/session?id=${local.id}`);
  for (const role of [
    'Holds a permit of semaphore /app/db', 'Has claimed items of queue /app/mail', 'Active master of cluster /store',
    'Worker b of cluster /store', 'Waits for lock /lock',
  ]) await see(role);
});

check('sessions list the connections of every member', async () => {
  await page.getByRole('link', { name: 'Sessions' }).click();
  for (const client of [local, remote]) {
    await page.getByRole('row', { name: client.id }).getByText(client.address).waitFor();
  }
  await page.getByRole('row', { name: remote.id }).getByText('Holds lock /lock').waitFor();
});

check('load shows the client and the path that cause it', async () => {
  await remote.authenticate('billing:secret');
  // Requests of this size are always sampled.
  await remote.create('/config/large', Buffer.alloc(100_000));
  // The servers are not slow on demand, so add a slow request to a real report.
  await page.route('**/console/data/load*', async (route) => {
    await remote.get('/config/large');
    const members = await (await route.fetch()).json();
    const own = members.find((/** @type {any} */ member) => member.id === 1);
    const slow = { time: Date.now(), millis: 1140, operation: 'GETC', path: '/slow\n', client: local.address, session: local.id };
    own.report = JSON.stringify({ ...JSON.parse(own.report), slow_requests: [slow] });
    await route.fulfill({ json: members });
  });
  await page.getByRole('link', { name: 'Load' }).click();
  const busiest = page.getByRole('table', { name: 'Clients' }).getByRole('row').nth(1);
  await busiest.filter({ hasText: 'digest:billing' }).filter({ hasText: /KiB\/s/ }).waitFor();
  await page.getByRole('table', { name: 'Hot paths' }).getByRole('link', { name: '/config/large' }).first().waitFor();
  await page.getByRole('row', { name: '1,140 ms ls /slow\\u{a}' }).waitFor();
  await page.unrouteAll({ behavior: 'wait' });
});

check('session links to its ephemerals and watches', async () => {
  await remote.get('/config/service', true);
  await remote.list('/config', true);
  await page.getByRole('link', { name: remote.id }).click();
  await page.getByRole('row', { name: '/config children' }).waitFor();
  await page.getByRole('row', { name: '/config/service data' }).waitFor();
  await page.getByRole('link', { name: '/lock/_c_1-lock-0000000000' }).click();
  await see('Ephemeral owner');
  await page.getByRole('link', { name: remote.id }).click();
  await see('Watches: 2');
  await see('digest:billing');
});

check('session is closed after a confirmation', async () => {
  await press('Close session');
  await see('ephemeral znodes (1) are deleted');
  await local.get('/lock/_c_1-lock-0000000000');
  await press('Close it');
  await see('Sessions: 1');
  await assert.rejects(local.get('/lock/_c_1-lock-0000000000'), /-101/);
});

check('markup in names and data stays text', async () => {
  const markup = '<img src=x onerror=alert(1)>';
  await local.create('/markup');
  await local.create(`/markup/${markup}`, markup, EPHEMERAL);
  await local.get(`/markup/${markup}`, true);
  await page.emulateMedia({ colorScheme: 'dark' });
  await page.setViewportSize({ width: 390, height: 800 });
  for (const view of ['recipes?path=/markup', `session?id=${local.id}`, `tree?path=/markup/${encodeURIComponent(markup)}`]) {
    const before = await page.locator('main > div').elementHandle();
    await page.goto(`${url}/console#/${view}`);
    await before?.waitForElementState('hidden');
    await see(markup);
    assert.equal(await page.locator('img').count(), 0);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${view} is too wide`);
  }
});

check('another origin cannot reset the statistics', async () => {
  const other = createServer((_, response) =>
    response.setHeader('Content-Type', 'text/html').end(`<iframe src="${url}/commands/stat_reset"></iframe>`));
  await once(other.listen(0, '127.0.0.1').unref(), 'listening');
  const answered = page.waitForResponse(/stat_reset/);
  await page.goto(`http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (other.address()).port}`);
  assert.equal((await answered).status(), 403);
  await page.goto(`${url}/commands`);
  await page.getByRole('link', { name: 'stat_reset', exact: true }).click();
  await page.getByText('"error" : null').waitFor();
});

// This test comes last, because the ensemble does not recover from it.
check('problems include missing members and a lost quorum', async () => {
  servers[1].kill();
  servers[2].kill();
  await page.goto(`${url}/console`);
  await problem('Server 3 is down').waitFor();
  await problem('No quorum').getByText('Start the missing servers: 2, 3.').waitFor();
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
});
