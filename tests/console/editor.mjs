// The forms that create, edit and delete znodes.

import assert from 'node:assert/strict';

import { area, check, inOutline, local, logIn, open, page, press, see, servers, whileHung } from './browser.mjs';

const form = page.locator('form.edit');
/** @param {string | RegExp} text */
const inForm = (text) => form.getByText(text).first().waitFor();
const confirmDelete = () => form.getByRole('button', { name: 'Delete' }).click();

/** @param {string} path */
async function edit(path) {
  await open(path);
  await press('Edit data');
}

/** Saves, and waits until the form has closed. */
async function save() {
  await press('Save');
  await form.waitFor({ state: 'detached' });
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
  await local.create('/config/mixed', '\ufeffa\r\nb\n\rc\t\r\n\nd');
  await edit('/config/mixed');
  await typeAt(10, 'y');
  await typeAt(9, 'Backspace');
  await typeAt(2, 'Enter', 'x');
  await save();
  assert.equal((await local.get('/config/mixed')).data, '\ufeffa\r\nx\r\nb\n\rc\t\nyd');
});

check('conflict shows both values, and needs a confirmation for each', async () => {
  await edit('/config/crlf');
  await area.fill('mine');
  for (const other of ['theirs', 'a third value']) {
    await local.set('/config/crlf', other);
    await press('Save');
    await inForm(other);
    await inForm('modified since it was loaded');
    assert.equal(await area.inputValue(), 'mine');
    await press('Save');
    await page.getByLabel('Replace it with my text').check();
    assert.equal((await local.get('/config/crlf')).data, other);
  }
  await save();
  assert.equal((await local.get('/config/crlf')).data, 'mine');
});

check('unedited text is a conflict if another client has changed the znode', async () => {
  await edit('/config/crlf');
  await local.set('/config/crlf', 'a mistake');
  await press('Save');
  await inForm('a mistake');
  await page.getByLabel('Replace it with my text').check();
  await save();
  assert.equal((await local.get('/config/crlf')).data, 'mine');
});

check('editor stores invalid JSON only after a confirmation', async () => {
  const stored = '{"pause_ms":50,"id":12345678901234567890,"regions":["eu","us"],"limits":{}}';
  await local.create('/config/service', stored);
  await open('/config/service');
  await see('"id": 12345678901234567890,');
  await press('Edit data');
  await typeAt(stored.length, 'Backspace');
  await inForm('This is not valid JSON');
  await press('Save');
  await page.getByLabel('Store it anyway').check();
  assert.equal((await local.get('/config/service')).version, 0);
  await save();
  assert.equal((await local.get('/config/service')).data, stored.slice(0, -1));

  await see(stored.slice(0, -1));
  await local.set('/config/service', stored);
  await see('"pause_ms": 50,');
  await press('Edit data');
  await typeAt(14, ',');
  await inForm('This is not valid JSON');
  await press('Cancel');
});

check('editor creates and deletes a znode', async () => {
  await open('/config');
  await press('Create child');
  await form.getByLabel('Name').fill('a+b & 100%?');
  await area.fill('[[[');
  await inForm('This is not valid JSON');
  const deep = '['.repeat(3000) + ']'.repeat(3000);
  await area.fill(deep);
  await press('Create');
  await inOutline('/config/a+b & 100%?').waitFor();
  assert.equal(await page.locator('pre').textContent(), deep);
  await press('Delete');
  await confirmDelete();
  await inOutline('/config/a+b & 100%?').waitFor({ state: 'detached' });
  await assert.rejects(local.get('/config/a+b & 100%?'), /-101/);
});

check('editor does not save over a re-created znode', async () => {
  await local.create('/config/restored', 'old');
  await edit('/config/restored');
  await area.fill('mine');
  await local.delete('/config/restored');
  await see('The znode does not exist.');
  await press('Save');
  await inForm('no longer exists');
  await local.create('/config/restored', 'from the backup');
  await press('Save');
  await inForm('deleted and created again');
  await inForm('from the backup');
  assert.deepEqual(await local.get('/config/restored'), { data: 'from the backup', version: 0 });
  assert.equal(await area.inputValue(), 'mine');
  await press('Cancel');
});

check('editor does not delete a re-created znode', async () => {
  await press('Delete');
  await local.delete('/config/restored');
  await local.create('/config/restored', 'again');
  await see('again');
  await confirmDelete();
  await inForm('deleted and created again');
  await local.get('/config/restored');
  // The same button refers to the new znode after a refresh.
  await press('Cancel');
  await press('Delete');
  await confirmDelete();
  await inOutline('/config/restored').waitFor({ state: 'detached' });
});

/**
 * Performs a step that must ask the user, and declines.
 * @param {() => Promise<unknown>} step
 */
const decline = (step) => Promise.all([page.waitForEvent('dialog').then((dialog) => dialog.dismiss()), step()]);

check('draft survives links, other forms, a reload and a logout that are declined', async () => {
  await local.create('/config/draft', 'old');
  await edit('/config/draft');
  await area.fill('mine');
  await decline(() => press('Edit data'));
  await decline(() => press('Log out'));
  await decline(() => page.evaluate(() => location.reload()));
  await page.getByRole('link', { name: 'Sessions' }).click();
  await see('Sessions: 2');
  await inForm('Edit /config/draft');
  assert.equal(await area.inputValue(), 'mine');
});

check('draft survives a rejected credential, and is saved from another page', async () => {
  await page.route('**/console/data/status*', (route) => route.fulfill({ status: 403 }), { times: 1 });
  await page.getByText('Access denied').waitFor();
  assert.equal(await area.isVisible(), false);
  await logIn('wrong');
  await page.getByText('Access denied').waitFor();
  await logIn('12345');
  await save();
  assert.equal((await local.get('/config/draft')).data, 'mine');
  assert.match(page.url(), /#\/sessions$/);
});

check('form without a draft closes with its page', async () => {
  await open('/config/draft');
  await press('Delete');
  await open('/config/crlf');
  assert.equal(await form.count(), 0);
});

check('sent change cannot be cancelled, and its late response does not leave the page', async () => {
  await edit('/config/draft');
  await area.fill('late');
  await whileHung(servers.slice(1), async () => {
    await press('Save');
    await press('Cancel');
    await inForm('has been sent, so it cannot be cancelled');
    await edit('/config/crlf');
    await inForm('Edit /config/draft');
    assert.equal(await area.isEditable(), false);
  });
  await form.waitFor({ state: 'detached' });
  assert.equal((await local.get('/config/draft')).data, 'late');
  assert.match(page.url(), /crlf$/);
});

check('editor recognizes its own write after a lost response', async () => {
  await page.route(/data\/znode.*czxid/, (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await edit('/config/draft');
  await area.fill('once');
  await press('Save');
  await inForm('may or may not have been applied');
  await save();
  assert.deepEqual(await local.get('/config/draft'), { data: 'once', version: 3 });
});

check('binary data and the membership are read-only', async () => {
  await local.create('/config/counter', Buffer.of(0, 0, 0, 42));
  for (const [path, text] of [['/config/counter', '00 00 00 2a'], ['/zookeeper/config', 'The servers maintain this znode']]) {
    await open(path);
    await see(text);
    assert.equal(await page.getByRole('button', { name: 'Edit data' }).count(), 0);
  }
});

check('new znode is protected like its parent, and an invalid name is explained', async () => {
  await local.create('/private', '', 0, [1, 31, 'ip', '192.0.2.1']);
  await open('/private');
  await press('Create child');
  await form.getByLabel('Name').fill('key\u{e000}');
  await press('Create');
  await inForm('U+E000');
  await form.getByLabel('Name').fill('key');
  await press('Create');
  await inOutline('/private/key').waitFor();
  await see('192.0.2.1');
  await assert.rejects(local.get('/private/key'), /-102/);
});

check('editor keeps a blank line that is typed between CR and LF', async () => {
  await local.create('/config/endings', 'a\nb\rc');
  await edit('/config/endings');
  await typeAt(4, 'Enter');
  await save();
  assert.equal((await local.get('/config/endings')).data, 'a\nb\r\rc');
});

check('form returns the focus, and Escape closes it unless that is declined', async () => {
  const opener = page.locator('button:focus', { hasText: 'Edit data' });
  await opener.waitFor();
  await press('Edit data');
  await area.press('Escape');
  await form.waitFor({ state: 'detached' });
  await opener.press('Enter');
  await area.fill('mine');
  await decline(() => area.press('Escape'));
  assert.equal(await area.inputValue(), 'mine');
  await press('Cancel');
});

check('znode says why it cannot be edited or deleted', async () => {
  for (const [path, text] of [
    ['/config/counter', 'Binary data cannot be edited'], ['/config', 'delete its children first'],
    ['/zookeeper/quota', 'A built-in znode cannot be deleted'],
  ]) {
    await open(path);
    await see(text);
  }
  assert.equal(await page.getByRole('button', { name: 'Delete' }).count(), 0);
  assert.doesNotMatch(await page.locator('dl.numbers').innerText(), /Created|Modified/);
  await open('/config/unset');
  await see('Data: null');
});
