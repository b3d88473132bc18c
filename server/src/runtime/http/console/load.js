// The load view: which clients and paths keep the members busy.

import {
  bytes, duration, link, make, number, operation, quiet, sessionLink, table, time, unavailable, visible,
} from './elements.js';
import { ask } from './server.js';

/** @typedef {Map<number, {isOwn: boolean, address: unknown}>} Consoles the console of each member that has reported */

/** The maximum number of rows in a table. */
const MAX_ROWS = 25;

/** The connections of the previous refresh, from which rates are computed. */
let previous = { at: 0, connections: /** @type {Map<string, any>} */ (new Map()) };

/** Fetches the reports of all members, and merges them. Each row names its server. */
export async function reports() {
  const merged = {
    connections: /** @type {any[]} */ ([]),
    hot_paths: /** @type {any[]} */ ([]),
    slow_requests: /** @type {any[]} */ ([]),
  };
  const missing = [];
  /** @type {Consoles} */
  const consoles = new Map();
  for (const { id, me, report, why } of await ask('load')) {
    try {
      const parsed = JSON.parse(report);
      consoles.set(id, { isOwn: me, address: parsed.console });
      for (const [name, rows] of Object.entries(merged)) {
        for (const row of parsed[name]) rows.push({ ...row, server: id });
      }
    } catch {
      missing.push({ id, why: why ?? 'its response is invalid' });
    }
  }
  return { ...merged, missing, consoles };
}

/** @param {any} connection */
export const identities = (connection) => visible(connection.identities.join(', ')) || 'anonymous';

/**
 * Adds the rates since the previous call, and sorts the busiest connections first.
 * @param {any[]} connections
 */
function withRates(connections) {
  /** @param {any} row */
  const key = (row) => `${row.server} ${row.client} ${row.session}`;
  /** @param {any} row */
  const traffic = (row) => row.bytes_received + row.bytes_sent;
  const at = performance.now();
  const seconds = (at - previous.at) / 1000;
  const rows = connections.map((row) => {
    const before = previous.connections.get(key(row));
    // Operators can reset the counters.
    /** @param {(counters: any) => number} of */
    const rate = (of) => before && Math.round(Math.max(0, of(row) - of(before)) / seconds);
    return { ...row, requestRate: rate((counters) => counters.requests), byteRate: rate(traffic) };
  });
  previous = { at, connections: new Map(connections.map((row) => [key(row), row])) };
  return rows.sort((a, b) => (b.byteRate ?? 0) - (a.byteRate ?? 0) || traffic(b) - traffic(a));
}

/**
 * @param {string} title
 * @param {string} note
 * @param {import('./elements.js').Column[]} columns
 * @param {any[]} rows
 */
const section = (title, note, columns, rows) => [
  make('h2', {}, title),
  quiet(rows.length ? note : 'None.'),
  rows.length ? table(title, [...columns, ['Server', (row) => row.server ? String(row.server) : '', true]], rows.slice(0, MAX_ROWS)) : '',
  rows.length > MAX_ROWS ? quiet(`and ${number(rows.length - MAX_ROWS)} more`) : '',
];

/** @param {any} row */
const isAbridged = ({ path }) => Boolean(path?.endsWith('/...'));

/**
 * Links to this page in the console of another member, if that has reported a web address.
 * @param {number} id
 * @param {unknown} address
 */
function consoleLink(id, address) {
  const text = `the console of server ${id}`;
  const isValid = typeof address === 'string' && /^https?:\/\/[\w.:[\]-]+\/console$/.test(address);
  return isValid ? make('a', { href: address + location.hash, rel: 'noreferrer' }, text) : text;
}

/**
 * Explains the abridged paths of each server, and how to see them.
 * @param {{server: number, path: string | null}[]} rows
 * @param {Consoles} consoles
 */
export function abridgedNotes(rows, consoles) {
  const servers = [...new Set(rows.filter(isAbridged).map((row) => row.server))].sort((a, b) => a - b);
  return make('div', { class: 'warning' }, servers.map((id) => {
    const { isOwn, address } = consoles.get(id) ?? {};
    return isOwn ? make('p', {}, '"/..." replaces names that you may not list. The superuser sees them.')
      : make('p', {}, `"/..." replaces private names on server ${id}, because the console never forwards your login. Log in to `,
        consoleLink(id, address), ' to see them.');
  }));
}

/**
 * Links to the znode of a row, unless the server has hidden its name.
 * @param {any} row
 */
export function pathLink({ path }) {
  if (!path) return '';
  return isAbridged({ path }) ? make('code', {}, visible(path)) : link('tree', path, path);
}

export async function load() {
  const all = await reports();
  return [
    unavailable('statistics', all.missing),
    abridgedNotes([...all.hot_paths, ...all.slow_requests], all.consoles),
    section('Clients', 'Sorted by current traffic. Received and sent are totals, as seen by the server.', [
      ['Session', (row) => sessionLink(row.session)],
      ['Client', (row) => row.client],
      ['Identity', identities],
      ['Requests/s', (row) => number(row.requestRate), true],
      ['Traffic', (row) => row.byteRate === undefined ? '' : `${bytes(row.byteRate)}/s`, true],
      ['Received', (row) => bytes(row.bytes_received), true],
      ['Sent', (row) => bytes(row.bytes_sent), true],
      ['Last operation', (row) => operation(row.last_operation)],
    ], withRates(all.connections)),
    section('Hot paths', 'Estimated from a sample of the last 10 to 20 seconds.', [
      ['Path', pathLink],
      ['Reads/s', (row) => number(row.reads_per_second), true],
      ['Writes/s', (row) => number(row.writes_per_second), true],
      ['Traffic', (row) => `${bytes(row.bytes_per_second)}/s`, true],
    ], all.hot_paths.sort((a, b) => b.bytes_per_second - a.bytes_per_second)),
    section('Slow requests', 'The most recent first.', [
      ['Time', (row) => time(row.time)],
      ['Duration', (row) => row.millis < 10_000 ? `${number(row.millis)} ms` : duration(row.millis), true],
      ['Operation', (row) => operation(row.operation)],
      ['Path', pathLink],
      ['Client', (row) => sessionLink(row.session, row.client)],
    ], all.slow_requests.sort((a, b) => b.time - a.time)),
  ];
}
