// The list of current problems, with which the first page begins.

import { bytes, make, number, quiet, time, url, visible } from './elements.js';
import { isPenalized, stateOf } from './recipes.js';

/** @typedef {import('./elements.js').Child} Child */

/** The states in which a member cannot serve writes, with their descriptions. */
export const MISSING = new Map([
  ['down', 'is down'],
  ['looking', 'has no leader'],
  ['read-only', 'has no leader, and serves only reads'],
  ['not connected', 'is not connected to the leader'],
]);
/** In transactions. The members are not sampled at the same instant, so a small lag means nothing. */
const MAX_LAG = 10_000;
/** The threshold of the packaged alert rule. */
export const MIN_FREE_BYTES = 1e9;
/** The number of workers, and of tasks, that are named for each cluster. */
const MAX_NAMED = 5;

/**
 * @param {'Error' | 'Warning'} severity an error means that something is unavailable
 * @param {string} href
 * @param {string} title
 * @param {string} details
 */
const problem = (severity, href, title, details) => ({ severity, href, title, details });

/** @param {any} member */
export const isLagging = (member) => member.behind > MAX_LAG;

/**
 * @param {any[]} members
 * @param {boolean} isConfirmed
 */
function quorumProblems(members, isConfirmed) {
  if (!members.length || isConfirmed) return [];
  if (members.some((row) => row.state === 'leader')) {
    // A member keeps its role for some time after the others have stopped responding.
    const own = members.find((row) => row.me);
    return MISSING.has(own?.state) ? [] : [problem('Error', url('ensemble', { member: String(own?.id) }),
      'This server cannot reach a quorum', 'The leader or its followers do not respond in time, so writes are delayed or fail.')];
  }
  const voters = members.filter((row) => row.votes);
  const running = voters.filter((row) => row.state !== 'down');
  const needed = Math.floor(voters.length / 2) + 1;
  const missing = voters.filter((row) => row.state === 'down').map((row) => row.id).join(', ');
  const advice = missing ? `Start the missing servers: ${missing}.` : 'Check their logs for the cause.';
  return [problem('Error', url('ensemble', { member: String(voters[0].id) }), 'No quorum: writes are unavailable',
    `${running.length} of ${voters.length} voters are running; a quorum needs ${needed} that can reach each other. ${advice}`)];
}

/** @param {any} member */
function memberProblems(member) {
  const href = url('ensemble', { member: String(member.id) });
  if (MISSING.has(member.state)) {
    const details = member.why ? `This server cannot reach it: ${member.why}.` : 'Check its log for the cause.';
    return [problem('Error', href, `Server ${member.id} ${MISSING.get(member.state)}`, details)];
  }
  if (isLagging(member)) {
    return [problem('Warning', href, `Server ${member.id} lags behind the leader`,
      `It is ${number(member.behind)} transactions behind, so its clients read old data.`)];
  }
  return [];
}

/**
 * @param {any} gauges
 * @param {boolean} isStandalone
 */
function gaugeProblems(gauges, isStandalone) {
  const href = url('ensemble', { member: String(gauges.id) });
  const name = isStandalone ? 'This server' : `Server ${gauges.id}`;
  const found = [];
  if (gauges.foreign_servers > 0) {
    found.push(problem('Warning', href, `${name} is contacted by a server of another ensemble`,
      'Its log names that server. Remove no data before you have read "Server of another ensemble" in the manual.'));
  }
  if ((gauges.disk_free_bytes ?? Infinity) < MIN_FREE_BYTES) {
    found.push(problem('Warning', href, `${name} has little disk space`,
      `It has ${bytes(gauges.disk_free_bytes)} left, and stops when the disk is full. Free some space, or run "quorate-server purge".`));
  }
  return found;
}

/** @param {any} cluster */
function taskProblems({ path, has_master: hasMaster, task_count: total, matching, tasks, causes }) {
  const found = [];
  if (!hasMaster && total > 0) {
    found.push(problem('Error', url('recipes', { path }), `Cluster ${path} has no master`,
      'No task is assigned or moved until a master runs.'));
  }
  if (matching > 0) {
    const title = matching === 1 ? `1 task of ${path} is unserved` : `${number(matching)} tasks of ${path} are unserved`;
    const named = tasks.slice(0, MAX_NAMED).map((/** @type {any} */ task) => `${task.name} is ${stateOf(task)}`);
    const rest = matching > MAX_NAMED ? `, and ${number(matching - MAX_NAMED)} more` : '';
    const held = causes.slice(0, MAX_NAMED).map((/** @type {any} */ task) => ` Worker ${task.worker} has not stopped ${task.name}.`);
    found.push(problem('Error', url('recipes', { path, tasks: 'unserved' }), title, `${named.join(', ')}${rest}.${held.join('')}`));
  }
  return found;
}

/** @param {{path: string, workers: any[]}} cluster */
function workerProblems({ path, workers }) {
  const href = url('recipes', { path });
  const penalized = workers.filter(isPenalized);
  if (penalized.length > MAX_NAMED) {
    const named = penalized.slice(0, MAX_NAMED).map((worker) => worker.id);
    return [problem('Warning', href, `${number(penalized.length)} workers of ${path} are backed off or on probation`,
      `They include ${named.join(', ')}.`)];
  }
  return penalized.map(({ id, backoff }) => {
    if (!backoff) {
      return problem('Warning', href, `Worker ${id} of ${path} is on probation`, 'Its backoff has ended, and it receives one task as a trial.');
    }
    return problem('Warning', href, `Worker ${id} of ${path} is backed off`,
      `It receives no more tasks until ${time(backoff.until)}: ${backoff.reason}`);
  });
}

/**
 * Says what could not be checked, so that an empty list is not mistaken for health.
 * @param {any[]} members
 * @param {any[]} health
 * @param {boolean} isSurveyComplete
 */
function gaps(members, health, isSurveyComplete) {
  const missing = members.filter((member) => MISSING.has(member.state)).map((member) => member.id);
  const unchecked = health.filter(({ id, why }) => why && !missing.includes(id));
  const notes = unchecked.map(({ id, why }) =>
    quiet(`Server ${id} was not checked for disk space or servers of other ensembles: ${why}.`));
  if (!isSurveyComplete) {
    notes.push(quiet('The tree is too large to check every cluster here. To check one, enter its path under Recipes.'));
  }
  return notes;
}

/**
 * Renders the problems, with the errors first.
 * @param {any[]} members none for a standalone server
 * @param {boolean} isConfirmed whether a leader with a quorum has just responded to this server
 * @param {any[]} health the gauges of each server
 * @param {{clusters: any[], complete: boolean}} survey
 * @returns {Child[]}
 */
export function problems(members, isConfirmed, health, survey) {
  const found = [
    ...quorumProblems(members, isConfirmed),
    ...members.flatMap(memberProblems),
    ...health.flatMap((gauges) => gaugeProblems(gauges, !members.length)),
    ...survey.clusters.flatMap(taskProblems),
    ...survey.clusters.flatMap(workerProblems),
  ];
  const errors = found.filter(({ severity }) => severity === 'Error');
  const warnings = found.filter(({ severity }) => severity === 'Warning');
  const items = [...errors, ...warnings].map(({ severity, href, title, details }) =>
    make('li', { class: severity === 'Error' ? 'bad' : 'caution' },
      make('strong', {}, `${severity}: `),
      make('a', { href }, visible(title)),
      quiet(visible(details))));
  return [
    make('h2', {}, items.length ? `Problems: ${number(items.length)}` : 'Problems'),
    items.length ? make('ul', { class: 'problems', 'aria-label': 'Problems' }, items)
      : make('p', { class: 'good' }, 'No problems were found.'),
    gaps(members, health, survey.complete),
  ];
}
