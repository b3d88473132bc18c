// Three servers, and a minimal client that gives the tests exact control over sessions and bytes.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

/** The timeout of every wait, in milliseconds. */
export const PATIENCE = 60_000;
/** Longer than the tests, so that the client needs no pings. */
const SESSION_TIMEOUT = 600_000;

/** @param {number} count */
async function freePorts(count) {
  const listeners = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(listeners.map((listener) => once(listener, 'listening')));
  const ports = listeners.map((listener) => /** @type {import('node:net').AddressInfo} */ (listener.address()).port);
  await Promise.all(listeners.map((listener) => once(listener.close(), 'close')));
  return ports;
}

/**
 * Sends a four-letter word, and returns the response; empty if the server is unreachable.
 * @param {number} port
 * @param {string} name
 */
export const word = (port, name) => text(connect(port, '127.0.0.1').end(name)).catch(() => '');

/**
 * Starts three servers whose superuser is `user1:12345`, and waits until they are ready.
 * @param {string} program
 * @param {string[]} settings further lines of their configuration
 */
export async function startEnsemble(program, settings = []) {
  const root = mkdtempSync(join(tmpdir(), 'quorate-console-'));
  const ports = await freePorts(12);
  const scheme = settings.includes('admin.forceHttps=true') ? 'https' : 'http';
  const servers = [1, 2, 3].map((id) => {
    const [quorum, election, client, admin] = ports.splice(0, 4);
    return { id, client, url: `${scheme}://127.0.0.1:${admin}`, admin, line: `127.0.0.1:${quorum}:${election};127.0.0.1:${client}` };
  });
  const processes = servers.map(({ id, admin }) => {
    const data = join(root, String(id));
    mkdirSync(data);
    writeFileSync(join(data, 'myid'), String(id));
    writeFileSync(join(data, 'zoo.cfg'), [
      `dataDir=${data}`, 'tickTime=2000', 'initLimit=30', 'syncLimit=30', 'leaderSilenceLimit=0', 'forceSync=no',
      `maxSessionTimeout=${SESSION_TIMEOUT}`, '4lw.commands.whitelist=*', `admin.serverPort=${admin}`,
      'admin.console.enabled=true', 'DigestAuthenticationProvider.superDigest=user1:+owfoSBn/am19roBPzR1/MfCblE=',
      ...servers.map((server) => `server.${server.id}=${server.line}`), ...settings,
    ].join('\n'));
    return spawn(program, ['start-foreground', join(data, 'zoo.cfg')],
      { stdio: ['ignore', 'inherit', 'inherit'], env: { RUST_LOG: 'error' } });
  });
  process.on('exit', () => {
    processes.forEach((child) => child.kill('SIGKILL'));
    rmSync(root, { recursive: true, force: true, maxRetries: 5 });
  });
  processes.forEach((child) => child.unref());
  const deadline = Date.now() + PATIENCE;
  for (const { id, client } of servers) {
    while (!(await word(client, 'srvr')).includes('Mode:')) {
      if (Date.now() > deadline) throw new Error(`server ${id} did not become ready`);
      await sleep(50);
    }
  }
  return servers.map((server, at) => ({ ...server, signal: (/** @type {NodeJS.Signals} */ name) => processes[at].kill(name) }));
}

/** @typedef {number | string | boolean | Buffer | null} Field */

/**
 * Encodes fields in the wire format. A number is an int, and `null` is a null buffer.
 * @param {Field[]} fields
 * @returns {Buffer}
 */
function encode(...fields) {
  return Buffer.concat(fields.map((field) => {
    if (typeof field === 'boolean') return Buffer.of(Number(field));
    if (typeof field === 'string') return encode(Buffer.from(field));
    if (Buffer.isBuffer(field)) return Buffer.concat([encode(field.length), field]);
    const int = Buffer.alloc(4);
    int.writeInt32BE(field ?? -1);
    return int;
  }));
}

const OPEN_ACL = [1, 31, 'world', 'anyone'];
const [CREATE, DELETE, GET_DATA, SET_DATA, SET_ACL, GET_CHILDREN, SYNC, MULTI, AUTH] = [1, 2, 4, 5, 7, 8, 9, 14, 100];
const [EVENT_XID, AUTH_XID] = [-1, -4];

/** A session. It sends one request at a time, and ignores watch events. */
export class Client {
  id = '';
  #input = Buffer.alloc(0);
  #chunks;

  /** @param {number} port */
  constructor(port) {
    this.socket = connect(port, '127.0.0.1');
    this.#chunks = this.socket[Symbol.asyncIterator]();
  }

  /** @param {number} port */
  static async connect(port) {
    const client = new Client(port);
    client.socket.write(encode(encode(0, 0, 0, SESSION_TIMEOUT, 0, 0, Buffer.alloc(16))));
    client.id = `0x${(await client.#frame()).readBigUInt64BE(8).toString(16)}`;
    return client;
  }

  get address() {
    return `127.0.0.1:${this.socket.localPort}`;
  }

  async #frame() {
    while (this.#input.length < 4 || this.#input.length < 4 + this.#input.readInt32BE()) {
      const { value, done } = await this.#chunks.next();
      if (done) throw new Error('the server closed the connection');
      this.#input = Buffer.concat([this.#input, value]);
    }
    const frame = this.#input.subarray(4, 4 + this.#input.readInt32BE());
    this.#input = this.#input.subarray(4 + frame.length);
    return frame;
  }

  /**
   * @param {number} op
   * @param {Field[]} fields
   */
  async #call(op, ...fields) {
    this.socket.write(encode(encode(op === AUTH ? AUTH_XID : 1, op, ...fields)));
    let reply = await this.#frame();
    while (reply.readInt32BE() === EVENT_XID) reply = await this.#frame();
    if (reply.readInt32BE(12)) throw new Error(`operation ${op} on ${fields[0]} failed with ${reply.readInt32BE(12)}`);
    return reply.subarray(16);
  }

  /** @param {string} credential */
  authenticate(credential) {
    return this.#call(AUTH, 0, 'digest', credential);
  }

  /**
   * @param {string} path
   * @param {string | Buffer | null} data
   * @param {number} flags
   * @param {Field[]} acl the number of entries, and their fields
   */
  create(path, data = '', flags = 0, acl = OPEN_ACL) {
    return this.#call(CREATE, path, data, ...acl, flags);
  }

  /** @param {string} path */
  delete(path) {
    return this.#call(DELETE, path, -1);
  }

  /** @param {string[]} paths */
  async createAll(paths) {
    for (let at = 0; at < paths.length; at += 1000) {
      const operations = paths.slice(at, at + 1000).flatMap((path) => [CREATE, false, -1, path, '', ...OPEN_ACL, 0]);
      await this.#call(MULTI, ...operations, -1, true, -1);
    }
  }

  /**
   * @param {string} path
   * @param {string} data
   */
  set(path, data) {
    return this.#call(SET_DATA, path, data, -1);
  }

  /**
   * @param {string} path
   * @param {Field[]} acl the number of entries, and their fields
   */
  setAcl(path, acl) {
    return this.#call(SET_ACL, path, ...acl, -1);
  }

  /**
   * Returns the latest data and its version.
   * @param {string} path
   */
  async get(path, watch = false) {
    await this.#call(SYNC, path);
    const reply = await this.#call(GET_DATA, path, watch);
    const length = reply.readInt32BE();
    const stat = reply.subarray(4 + Math.max(length, 0));
    return { data: length < 0 ? null : reply.toString('utf8', 4, 4 + length), version: stat.readInt32BE(32) };
  }

  /** @param {string} path */
  list(path, watch = false) {
    return this.#call(GET_CHILDREN, path, watch);
  }
}
