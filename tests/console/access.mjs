// What each user may see, and the login with a certificate.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { area, browser, check, inOutline, logIn, page, press, QUORATE_PROGRAM, see } from './browser.mjs';
import { Client, PATIENCE, startEnsemble } from './ensemble.mjs';

/** The ACL that admits only the client that sends it. */
const OWN = [1, 31, 'auth', ''];

/** @type {Awaited<ReturnType<typeof startEnsemble>>} */
let servers = [];
/** @type {Client} */
let alice;

/**
 * @param {number} port
 * @param {string} credential
 */
async function connectAs(port, credential) {
  const client = await Client.connect(port);
  client.socket.unref();
  await client.authenticate(credential);
  return client;
}

/** Makes the server reject the current login once. */
async function loseLogin() {
  await page.route('**/console/data/status*', (route) => route.fulfill({ status: 403 }), { times: 1 });
  await page.getByText('Access denied').waitFor();
}

check('unreadable znode shows neither its ACL, nor its stat, nor its children', async () => {
  servers = await startEnsemble(QUORATE_PROGRAM);
  alice = await connectAs(servers[1].client, 'alice:a');
  await alice.create('/vault', 'secret', 0, OWN);
  await alice.create('/vault/x', '', 0, OWN);
  await (await connectAs(servers[0].client, 'bob:b')).setAcl('/', OWN);
  await page.goto(`${servers[0].url}/console#/tree?path=/vault`);
  await logIn('b', 'bob');
  await see('The ACL does not allow you to read this znode.');
  assert.doesNotMatch(await page.getByRole('region', { name: 'Znode' }).innerText(), /alice|Version|Children|6 B/);
  assert.equal(await inOutline('/vault').locator('..').innerText(), 'vault');
});

check('view that is still loading sends nothing after the logout', async () => {
  // The view asks for the selected znode, and then for the outline.
  const held = Promise.withResolvers();
  await page.route('**/console/data/znode*', (route) => held.resolve(route));
  const route = await held.promise;
  await press('Log out');
  await page.getByLabel('Password').fill('typed');
  await page.evaluate(() => {
    const { fetch } = window;
    window.fetch = (...request) => {
      document.body.dataset.sent = String(request[0]);
      return fetch(...request);
    };
    // The view continues in the task that reads the response, so the timer fires after its next request.
    const { text } = Response.prototype;
    Response.prototype.text = function () {
      return text.call(this).finally(() => this.url.includes('/znode') && setTimeout(() => document.body.classList.add('continued')));
    };
  });
  await route.continue();
  await page.locator('body.continued').waitFor();
  await page.unrouteAll();
  assert.equal(await page.locator('body').getAttribute('data-sent'), null);
  assert.equal(await page.locator('#notice').innerText(), '');
  assert.equal(await page.getByLabel('Password').inputValue(), 'typed');
  await page.reload();
});

check('neither a draft nor its page returns to another user', async () => {
  await page.goto(`${servers[0].url}/console#/tree?path=/vault`);
  await logIn('12345');
  await press('Edit data');
  await area.fill('private draft');
  await loseLogin();
  await logIn('b', 'bob');
  await page.locator('header').getByText('server 1').waitFor();
  assert.equal(await page.locator('#panel').innerHTML(), '');
  assert.equal(page.url(), `${servers[0].url}/console`);
});

check('abridged path of another member links to its console', async () => {
  await alice.get('/vault/x', true);
  await press('Log out');
  await logIn('12345');
  await page.goto(`${servers[0].url}/console#/session?id=${alice.id}`);
  await page.getByRole('row', { name: '/... data' }).waitFor();
  await page.getByRole('link', { name: 'the console of server 2' }).click();
  await page.waitForURL(`${servers[1].url}/console#/session?id=${alice.id}`);
  await logIn('12345');
  await page.getByRole('row', { name: '/vault/x data' }).waitFor();
  servers.forEach((server) => server.signal('SIGKILL'));
});

/**
 * Creates a CA, and a certificate and a key for each name.
 * @param {string} directory
 * @param {string[]} names
 */
function createCertificates(directory, names) {
  /** @type {(name: string, ...more: string[]) => unknown} */
  const create = (name, ...more) => execFileSync('openssl', [
    'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-subj', `/CN=${name}`,
    '-keyout', `${name}.key`, '-out', `${name}.pem`, ...more,
  ], { cwd: directory, stdio: 'pipe' });
  create('ca');
  for (const name of names) {
    create(name, '-CA', 'ca.pem', '-CAkey', 'ca.key', '-addext', 'basicConstraints=CA:FALSE', '-addext', 'subjectAltName=IP:127.0.0.1');
  }
}

check('certificate logs in on a TLS ensemble, if its subject is admitted', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-certificates-'));
  process.on('exit', () => rmSync(directory, { recursive: true }));
  createCertificates(directory, ['server', 'operator', 'stranger']);
  const [{ url }] = await startEnsemble(QUORATE_PROGRAM, [
    'sslQuorum=true', `ssl.quorum.keyStore.location=${directory}/server.pem`, `ssl.quorum.keyStore.keyPath=${directory}/server.key`,
    `ssl.quorum.trustStore.location=${directory}/ca.pem`, 'admin.forceHttps=true', 'admin.needClientAuth=true',
    'X509AuthenticationProvider.superUser=CN=operator',
  ]);
  for (const [name, expected] of Object.entries({ stranger: 'Access denied', operator: '1 (this server)' })) {
    const certificate = { origin: url, certPath: join(directory, `${name}.pem`), keyPath: join(directory, `${name}.key`) };
    const tab = await browser.newPage({ clientCertificates: [certificate], ignoreHTTPSErrors: true });
    tab.setDefaultTimeout(PATIENCE);
    await tab.goto(`${url}/console`);
    await tab.getByRole('button', { name: 'Use my certificate' }).click();
    await tab.getByText(expected).waitFor();
    await tab.close();
  }
});
