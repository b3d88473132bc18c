// The login, and the first page.

import assert from 'node:assert/strict';

import { amend, check, logIn, page, problem, see, url } from './browser.mjs';

check('login rejects a wrong password and shows the ensemble', async () => {
  await page.goto(url);
  for (const password of ['wrong', '12345']) {
    await logIn(password);
    await page.getByText(password === 'wrong' ? 'Access denied' : '1 (this server)').waitFor();
  }
  await page.getByRole('cell', { name: 'leader' }).waitFor();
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

check('problems include a leader that does not respond to this server', async () => {
  await amend('status', (status) => Object.assign(status, { confirmed: false }));
  await problem('This server cannot reach a quorum').waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

check('members that cannot be asked have no number of connections', async () => {
  await amend('members', (members) => {
    Object.assign(members[0], { connections: null });
    Object.assign(members[1], { connections: 7 });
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
