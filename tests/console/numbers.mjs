// The numbers of the first page, on an ensemble whose whole history is known.

import assert from 'node:assert/strict';

import { check, EPHEMERAL, logIn, page, QUORATE_PROGRAM } from './browser.mjs';
import { Client, startEnsemble, word } from './ensemble.mjs';

/** @type {Awaited<ReturnType<typeof startEnsemble>>} */
let servers = [];
/** The server whose console is open. It is a follower, so that it outlives the first leader. */
let own = 0;

/** @param {string} name */
const figure = (name) => page.locator('dl.numbers > div').filter({ has: page.getByText(name, { exact: true }) }).locator('dd');
/** @param {string} title */
const column = (title) => page.locator(`td[data-label^="${title}"]`).allTextContents();

/** Waits until the page shows a state that it has requested after this call. */
async function refreshed() {
  await page.reload();
  await figure('Epoch').waitFor();
}

/** @param {Record<string, string>} expected */
async function assertFigures(expected) {
  const shown = await Promise.all(Object.keys(expected).map(async (name) => [name, await figure(name).textContent()]));
  assert.deepEqual(Object.fromEntries(shown), expected);
}

async function findLeader() {
  const responses = await Promise.all(servers.map(({ client }) => word(client, 'srvr')));
  return responses.findIndex((response) => response.includes('Mode: leader'));
}

check('new ensemble shows its first epoch, no lag and no connections', async () => {
  servers = await startEnsemble(QUORATE_PROGRAM);
  own = (await findLeader() + 1) % 3;
  await page.goto(`${servers[own].url}/console`);
  await logIn('12345');
  await figure('Epoch').waitFor();
  await assertFigures({ Role: 'follower', Epoch: '1', 'Last zxid': '0x0', Znodes: '4', Sessions: '0', 'Local connections': '0' });
  assert.deepEqual(await column('Lag'), ['0', '0', '0']);
  assert.deepEqual(await column('Connections'), ['0', '0', '0']);
});

check('overview counts clients, but no probes', async () => {
  const clients = await Promise.all([own, own, (own + 1) % 3].map((at) => Client.connect(servers[at].client)));
  // A connection without a session is what another probe looks like.
  const probes = servers.map(({ client }) => new Client(client));
  try {
    await clients[0].create('/held', 'data', EPHEMERAL);
    await clients[0].get('/held', true);
    await refreshed();
    await assertFigures({
      'Last zxid': '0x100000004', Znodes: '5', Sessions: '3', 'Ephemeral znodes': '1', 'Local connections': '2', 'Local watches': '1',
    });
    // The page checks its server with a `sync`, which is outstanding for a moment.
    await figure('Outstanding requests').filter({ hasText: /^0$/ }).waitFor();
    assert.deepEqual(await column('Connections'), servers.map((_, at) => ['2', '1', '0'][(at - own + 3) % 3]));
  } finally {
    [...clients, ...probes].forEach((client) => client.socket.destroy());
  }
});

check('new leader shows its epoch without a write, and the serving time starts again', async () => {
  await figure('Serving for').filter({ hasNotText: /^[012] s/ }).waitFor();
  servers[await findLeader()].signal('SIGKILL');
  await figure('Epoch').filter({ hasNotText: /^1$/ }).waitFor();
  await figure('Serving for').waitFor();
  await assertFigures({ Epoch: '2', 'Last zxid': '0x100000004' });
  assert.deepEqual((await column('Lag')).sort(), ['', '0', '0']);
  const seconds = Number((await figure('Serving for').innerText()).replace(/ s$/, ''));
  const millis = Number((await word(servers[own].client, 'mntr')).match(/zk_uptime\t(\d+)/)?.[1]);
  assert.ok(seconds * 1000 <= millis, `the page shows ${seconds} s, and the server ${millis} ms`);
  servers.forEach((server) => server.signal('SIGKILL'));
});
