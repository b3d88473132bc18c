// The console's views. Each fetches its data and returns its content.

import { bytes, chart, duration, make, number, numbers, table } from './elements.js';
import { load } from './load.js';
import { isLagging, MIN_FREE_BYTES, MISSING, problems } from './problems.js';
import { recipes } from './recipes.js';
import { ask } from './server.js';
import { session, sessions } from './sessions.js';
import { tree } from './tree.js';

/** @typedef {import('./elements.js').Child} Child */
/** @typedef {import('./elements.js').Parameters} Parameters */

/**
 * Merges the configured members with the status that each reports.
 * @param {any} ensemble
 * @param {any[]} answers
 */
function membersOf({ server, members }, answers) {
  const rows = members.map((/** @type {any} */ member) => {
    const answer = answers.find(({ id }) => id === member.id);
    if (member.me) return { ...member, ...server, state: server.mode };
    const silent = answer?.runs ? 'running' : 'down';
    // An observer that the leader does not know may be connected to a follower.
    const isUnknown = member.state === 'unknown' || (member.state === 'not connected' && !member.votes);
    const known = isUnknown ? silent : member.state;
    return { ...member, ...answer, state: answer?.mode || (answer?.runs === false ? 'down' : known) };
  });
  const leader = rows.find((/** @type {any} */ row) => row.state === 'leader');
  for (const row of rows) {
    // Zxids can only be subtracted within one epoch, which is their upper half.
    const [first, last] = [leader, row].map((one) => one?.zxid ? BigInt(one.zxid) : null);
    if (first !== null && last !== null && first >> 32n === last >> 32n) row.behind = Math.max(0, Number(first - last));
    if (row.state === 'down') row.behind = null;
  }
  return rows;
}

/** @param {any} row */
function role({ state, why }) {
  // Only its election port is known to be open.
  if (state === 'running') return make('span', {}, 'unknown; see the console of the leader');
  return make('span', { class: MISSING.has(state) ? 'bad' : 'good', title: why }, state);
}

/**
 * @param {any[]} health the gauges of each server
 * @param {number} id
 */
function freeSpace(health, id) {
  const free = health.find((gauges) => gauges.id === id)?.disk_free_bytes ?? null;
  return free === null ? '' : make('span', { class: free < MIN_FREE_BYTES && 'caution' }, bytes(free));
}

/**
 * @param {any} row
 * @param {string | undefined} selected the id of the member to which a problem has linked
 */
function memberName(row, selected) {
  const name = row.me ? make('strong', {}, `${row.id} (this server)`) : String(row.id);
  return make('span', { class: String(row.id) === selected && 'target' }, name);
}

/** @param {any} history */
function charts({ seconds, steps }) {
  if (steps.length < 2) return null;
  const span = duration(seconds * steps.length * 1000);
  /** @param {string} name */
  const values = (name) => steps.map((/** @type {any} */ step) => step[name]);
  return make('div', { class: 'charts' },
    chart('Requests per second', values('requests'), (value) => number(Math.round(value)), span),
    chart('Mean latency', values('latency'), (value) => `${value.toFixed(1)} ms`, span),
    chart('Connections', values('connections'), number, span));
}

/** @type {Record<string, (parameters: Parameters) => Promise<Child[]>>} */
export const views = {
  async ensemble({ member }) {
    // These two come first, because they would count the probes and the sync of the other requests.
    const [ensemble, answers] = await Promise.all([ask('ensemble'), ask('members')]);
    const [history, health, survey, status] = await Promise.all(['history', 'health', 'clusters', 'status'].map((what) => ask(what)));
    const { server } = ensemble;
    const rows = membersOf(ensemble, answers);
    return [
      make('section', {}, problems(rows, status.confirmed, health, survey)),
      rows.length ? make('h2', {}, 'Members') : '',
      rows.length ? table('Members', [
        ['Server', (row) => memberName(row, member)],
        ['Role', role],
        ['Voter', (row) => row.votes ? 'yes' : 'no'],
        ['Lag (txns)', (row) => make('span', { class: isLagging(row) && 'caution' }, number(row.behind)), true],
        ['Free disk space', (row) => freeSpace(health, row.id), true],
        ['Connections', (row) => number(row.connections), true],
        ['Version', (row) => row.version ?? ''],
        ['Address', (row) => row.address ?? ''],
      ], rows) : '',
      make('h2', { class: member && !rows.length && 'target' }, rows.length ? 'This server' : 'Standalone server'),
      charts(history),
      numbers([
        ['Role', server.mode],
        ['Epoch', number(server.epoch)],
        ['Last zxid', server.zxid],
        server.serving === null ? ['Running for', duration(server.uptime)] : ['Serving for', duration(server.serving)],
        ['Znodes', number(server.znodes)],
        ['Data size', bytes(server.bytes)],
        ['Free disk space', rows.length ? null : freeSpace(health, server.id)],
        ['Sessions', number(server.sessions)],
        ['Ephemeral znodes', number(server.ephemerals)],
        ['Local connections', number(server.connections)],
        ['Local watches', number(server.watches)],
        ['Outstanding requests', number(server.outstanding)],
        ['Version', server.version],
      ]),
    ];
  },

  load,
  recipes,
  sessions,
  session,
  tree,
};
