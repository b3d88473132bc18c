// What the pages show of the tree, recipes, sessions and load.

import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { createServer } from 'node:http';
import { basename } from 'node:path';

import {
  card, check, EPHEMERAL, EPHEMERAL_SEQUENTIAL, inOutline, local, open, page, press, problem, remote, see, url,
} from './browser.mjs';

const CHILDREN = Number(process.env.QUORATE_CHILDREN ?? 1500);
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
  await filter.fill('JOB-00123 ');
  await see('10 matches');
  await inOutline(jobs[1234]).click();
  await page.getByRole('heading', { name: basename(jobs[1234]) }).waitFor();
  await page.reload();
  await see('10 matches');
  assert.equal(await filter.inputValue(), 'JOB-00123 ');
});

check('names keep their spaces', async () => {
  await local.createAll(['/spaces', '/spaces/ ', '/spaces/a  b']);
  await page.getByRole('searchbox', { name: 'Filter' }).fill('');
  await open('/spaces');
  const names = page.getByRole('table', { name: 'Children' }).getByRole('link');
  assert.deepEqual(await names.allInnerTexts(), ['" "', 'a  b']);
  await names.first().click();
  await inOutline('/spaces/ ').and(page.locator('[aria-current]')).waitFor();
});

check('invisible name has a link, and a very long one an explanation', async () => {
  await local.createAll(['/odd', '/odd/\u200b', `/odd/${'名'.repeat(8000)}`]);
  await open('/odd');
  const names = page.getByRole('table', { name: 'Children' }).getByRole('link');
  assert.equal(await names.first().innerText(), '\\u{200b}');
  await names.last().dispatchEvent('click');
  await see('The path is too long for the console.');
  await inOutline('/spaces').waitFor();
});

check('page says that it is loading another znode', async () => {
  const gate = new EventEmitter();
  const released = once(gate, 'open');
  await page.route('**/console/data/znode*', (route) => released.then(() => route.continue()));
  await inOutline('/spaces').click();
  await page.getByText('Loading…').waitFor();
  gate.emit('open');
  await page.getByText('Loading…').waitFor({ state: 'hidden' });
  await page.getByRole('heading', { name: 'spaces' }).waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

check('skip link stays on the page', async () => {
  const before = page.url();
  await page.getByRole('link', { name: 'Skip to content' }).press('Enter');
  await page.locator('main:focus').waitFor();
  assert.equal(page.url(), before);
});

check('watched empty znode is not called a barrier', async () => {
  await local.get('/spaces/a  b', true);
  await page.goto(`${url}/console#/recipes?path=/spaces`);
  await page.getByRole('table', { name: 'Watched empty znodes' }).getByRole('link', { name: local.id }).waitFor();
  assert.equal(await page.locator('.cards > li').count(), 0);
});

check('page says which barriers it cannot see', async () => {
  await page.goto(`${url}/console#/recipes?path=/odd`);
  await see('A closed barrier is listed here only if it has waiters on this server.');
});

check('held barrier is not called a group, and shows its waiter', async () => {
  await remote.createAll(['/maint', '/maint/closed']);
  await remote.create('/maint/pause', 'deploy', EPHEMERAL);
  await local.create('/synced');
  await local.get('/maint/pause', true);
  for (const [kind, path] of [['Ephemeral znodes', '/maint'], ['Ephemeral znode', '/maint/pause']]) {
    await page.goto(`${url}/console#/recipes?path=${path}`);
    const text = await card(`${kind} ${path}`).innerText();
    assert.match(text, new RegExp(`May be: .*held barrier.*deploy.*${remote.id}.*Waiting or watching on this server.*${local.id}`, 's'));
  }
  await remote.delete('/maint/pause');
});

check('queue that has never had an item is not called a lock', async () => {
  await local.createAll(['/q', '/q/empty-consumers']);
  await local.create('/q/empty-consumers/_c_1-lock-', 'encoder', EPHEMERAL_SEQUENTIAL);
  for (const path of ['/q', '/q/empty']) {
    await page.goto(`${url}/console#/recipes?path=${path}`);
    assert.match(await card('Queue /q/empty').innerText(), /Waiting consumers\s+encoder/);
    assert.equal(await page.locator('.cards > li').count(), 1);
  }
});

check('recipes name a lock holder on another member', async () => {
  await remote.create('/lock');
  await remote.create('/lock/_c_1-lock-', 'billing', EPHEMERAL_SEQUENTIAL);
  await local.create('/lock/_c_2-lock-', 'reports', EPHEMERAL_SEQUENTIAL);
  await page.goto(`${url}/console#/recipes?path=/lock`);
  await see(remote.address);
  // The znode does not tell since when the lock is held.
  assert.match(await card('Lock /lock').innerText(), /Held by\s+billing, requested less than a minute ago/);
});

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

check('a waiting task names its predecessors, and a replaced one is not listed', async () => {
  await local.createAll(['/split', '/split/election', '/split/tasks']);
  await local.create('/split/election/_c_1-latch-', 'master', EPHEMERAL_SEQUENTIAL);
  await local.create('/split/tasks/former', '{"state":"replaced"}');
  await local.create('/split/tasks/<b>', JSON.stringify({ state: 'removing', worker: 'slow,1', epoch: 1, replaced: true }));
  const predecessors = ['<b>', 'former'].map((name) => ({ name, epoch: 1 }));
  // A failure makes the task count as unserved at once.
  const failure = { attempts: 1, worker: 'slow,1', error: '' };
  await local.create('/split/tasks/half', JSON.stringify({ state: 'waiting', worker: null, epoch: 0, predecessors, failure }));
  await page.goto(`${url}/console#/recipes?path=/split`);
  await card('Cluster /split').getByText('waiting for <b>', { exact: true }).waitFor();
  assert.deepEqual(await page.locator('td[data-label=Task]').allTextContents(), ['half', '<b>']);
});

check('problem of a stuck split names its cause, and links to its row', async () => {
  await page.getByRole('link', { name: 'Ensemble' }).click();
  const stuck = problem('1 task of /split is unserved');
  await stuck.getByText('half is waiting for <b>. Worker slow has not stopped <b>.').waitFor();
  await stuck.getByRole('link').click();
  assert.deepEqual(await matchingTasks(1), ['<b>', 'half']);
  await local.set('/split/tasks/half', '{"state":"replaced"}');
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
  await page.getByText('ephemeral znodes (1) are deleted').waitFor();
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
