// The list of sessions, and the page of one session.

import {
  button, bytes, duration, link, make, number, numbers, operation, pager, quiet, sessionLink, table, time,
  unavailable, url, visible,
} from './elements.js';
import { abridgedNotes, identities, pathLink, reports } from './load.js';
import { openPanel } from './panel.js';
import { ask, askIfExists, closeSession } from './server.js';

/** @typedef {import('./elements.js').Parameters} Parameters */

/** The number of roles that the list of sessions shows for each. */
const MAX_LISTED_ROLES = 3;

/** The terms for a holder and a waiter, in the recipes that are not simply held or waited for. */
const ROLES = new Map([
  ['Cluster', ['Active master of', 'Standby master of']],
  ['Double barrier', ['Has entered', 'Waits to enter']],
  ['Election', ['Leader of', 'Candidate in']],
  ['Ephemeral znodes', ['Owns']],
  ['Job', ['Runs', 'Waits for']],
  ['Lease', ['Updates', 'Waits for']],
  ['Partitioner', ['Holds items of']],
  ['Queue', ['Has claimed items of', 'Waits for']],
  ['Semaphore', ['Holds a permit of', 'Waits for']],
  ['Service', ['Instance of']],
]);

/** @param {any} recipe */
function role({ kind, waiting, worker, leaving }) {
  if (leaving) return 'Waits to leave';
  if (worker !== null) return `Worker ${visible(worker)} of`;
  const [holder, waiter] = ROLES.get(kind) ?? ['Holds', 'Waits for'];
  return waiting ? waiter : holder;
}

/**
 * Lists what a session holds, and then what it waits for.
 * @param {{id: string, recipes: any[], recipes_complete: boolean}} row
 * @param {number} limit
 */
function roles({ id, recipes, recipes_complete: isComplete }, limit) {
  const items = recipes.slice(0, limit).map((recipe) =>
    make('li', {}, `${role(recipe)} ${recipe.kind === 'Ephemeral znodes' ? 'znodes in' : recipe.kind.toLowerCase()} `, link('recipes', recipe.path, recipe.path)));
  if (recipes.length > limit) items.push(make('li', {}, sessionLink(id, `and ${number(recipes.length - limit)} more`)));
  if (!isComplete) items.push(make('li', { class: 'quiet' }, 'There are too many znodes to examine them all.'));
  return items.length ? make('ul', { class: 'roles' }, items) : '';
}

/**
 * Returns a session's client address, or why it has none.
 * @param {any} row
 * @param {any[]} missing the members that could not be queried
 */
const client = (row, missing) =>
  row.client ?? make('span', { class: 'quiet' }, missing.length ? 'unknown' : 'disconnected');

/** @param {Parameters} parameters */
export async function sessions({ after }) {
  const page = await ask('sessions', { after });
  return [
    make('h2', {}, `Sessions: ${number(page.total)}`),
    unavailable('connections', page.unavailable),
    table('Sessions', [
      ['Session', (row) => sessionLink(row.id)],
      ['Client', (row) => client(row, page.unavailable)],
      ['Recipes', (row) => roles(row, MAX_LISTED_ROLES)],
      ['Server', (row) => row.server ? String(row.server) : '', true],
      ['Timeout', (row) => duration(row.timeout), true],
      ['Ephemerals', (row) => row.ephemerals ? sessionLink(row.id, number(row.ephemerals)) : '0', true],
      ['Requests', (row) => number(row.received), true],
      ['Last operation', (row) => operation(row.last)],
      ['Connected', (row) => time(row.since)],
    ], page.sessions),
    pager('sessions', { after }, page.more && page.sessions.at(-1).id),
  ];
}

/**
 * @param {any} shown
 * @param {import('./load.js').Consoles} consoles
 */
function watches({ watches: found, server }, consoles) {
  if (!found) return [make('h3', {}, 'Watches'), quiet('Watches belong to a connection, and none was found.')];
  if (found.why) return [make('h3', {}, 'Watches'), unavailable('watches', [{ id: server, why: found.why }])];
  return [
    make('h3', {}, `Watches: ${number(found.total)}`),
    abridgedNotes(found.watches.map((/** @type {any} */ { path }) => ({ server, path })), consoles),
    found.total ? table('Watches', [
      ['Path', pathLink],
      ['Kind', (row) => make('span', { class: 'word' }, row.kind)],
    ], found.watches) : '',
    found.watches.length < found.total ? quiet(`Only the first ${number(found.watches.length)} are listed.`) : '',
  ];
}

/** @param {any} shown */
function close({ id, ephemerals }) {
  const warning = `Its ephemeral znodes (${number(ephemerals)}) are deleted, which releases its locks. `
    + 'The client sees an expired session, and can open a new one.';
  openPanel({
    title: `Close session ${id}?`,
    verb: 'Close it',
    fields: [make('p', {}, warning)],
    async send() {
      await closeSession(id);
      return url('sessions', {});
    },
  });
}

/** @param {Parameters} parameters */
export async function session({ id = '', after }) {
  const [shown, { connections, consoles }] = await Promise.all([askIfExists('session', { id, after }), reports()]);
  const title = make('h2', {}, 'Session ', make('code', {}, id));
  if (!shown) return [title, make('p', { class: 'problem' }, 'The session does not exist: it was closed or has expired.')];
  const traffic = connections.find((row) => row.session === shown.id && row.client === shown.client);
  return [
    title,
    shown.client ? '' : unavailable('connections', shown.unavailable),
    numbers([
      ['Client', client(shown, shown.unavailable)],
      ['Identity', traffic && identities(traffic)],
      ['Server', shown.server ? String(shown.server) : null],
      ['Connected', time(shown.since)],
      ['Timeout', shown.timeout && duration(shown.timeout)],
      ['Requests', number(shown.received)],
      ['Last operation', operation(shown.last)],
      ['Received', traffic && bytes(traffic.bytes_received)],
      ['Sent', traffic && bytes(traffic.bytes_sent)],
    ]),
    make('p', { class: 'buttons' }, button('Close session', () => close(shown))),
    make('h3', {}, 'Recipes'),
    roles(shown, Infinity) || quiet('The session takes part in no recipe that you may read.'),
    make('div', { class: 'columns' },
      make('section', {},
        make('h3', {}, `Ephemeral znodes: ${number(shown.ephemerals)}`),
        shown.paths.length ? table('Ephemeral znodes', [['Path', (path) => link('tree', path, path)]], shown.paths) : '',
        after || shown.more || shown.paths.length === shown.ephemerals ? '' : quiet('ACLs hide the paths that are not listed.'),
        pager('session', { id, after }, shown.more && shown.paths.at(-1))),
      make('section', {}, watches(shown, consoles))),
  ];
}
