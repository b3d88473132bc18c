// The recipes view: a card for each lock, election, queue, cluster and so on.

import { age, finder, lineForm, link, make, number, quiet, sessionLink, table, time, url, visible } from './elements.js';
import { askIfExists } from './server.js';

/** The recipes whose znode names are meaningful to people. */
const NAMED = ['Ephemeral znode', 'Ephemeral znodes', 'Partitioner', 'Queue', 'Service'];
/** What the creation of a participant's znode means, unless it is a request. No znode records when a request was granted. */
const ARRIVALS = new Map([
  ['Cluster', 'joined'], ['Double barrier', 'arrived'], ['Election', 'joined'], ['Ephemeral znode', 'created'],
  ['Ephemeral znodes', 'created'], ['Queue', 'added'], ['Service', 'registered'],
]);

/**
 * Returns whether a worker is backed off or on probation.
 * @param {any} worker
 */
export const isPenalized = (worker) => Boolean(worker.backoff) || worker.state === 'on probation';

/** @param {import('./elements.js').Parameters} parameters */
export async function recipes({ path, tasks: filter = '' }) {
  const found = await askIfExists('recipes', { path, tasks: filter });
  const head = [make('h2', {}, 'Recipes'), finder('recipes', path, 'Under path')];
  if (!found) return [head, make('p', { class: 'problem' }, 'The znode does not exist.')];
  const cards = found.recipes.map((/** @type {any} */ recipe) => card(recipe, filter));
  return [
    head,
    cards.length ? make('ul', { class: 'cards' }, cards)
      : quiet('No locks, elections, groups, queues or clusters were found under this path.'),
    found.complete ? '' : quiet('The scan was truncated. Enter a more specific path.'),
    watched(found.watched),
  ];
}

/**
 * Lists the znodes that may be barriers.
 * @param {{znodes: any[], complete: boolean}} found
 */
const watched = ({ znodes, complete }) => make('section', {},
  make('h2', {}, 'Watched empty znodes'),
  quiet('A closed barrier is listed here only if it has waiters on this server. The consoles of the other members show theirs. '
    + 'Any other empty znode that a client watches is listed too.'),
  znodes.length ? table('Watched empty znodes', [
    ['Path', (row) => link('tree', row.path, row.path)],
    ['Watchers on this server', (row) => number(row.total), true],
    ['Sessions', (row) => [row.sessions.map((/** @type {string} */ id) => [sessionLink(id), ' ']), row.sessions.length < row.total ? '…' : '']],
  ], znodes) : '',
  complete ? '' : quiet('The list may be incomplete. Enter a more specific path.'));

/** @param {any} recipe @param {string} filter */
function card(recipe, filter) {
  const isNamed = NAMED.includes(recipe.kind);
  const arrival = ARRIVALS.get(recipe.kind) ?? 'requested';
  const isIdle = !recipe.holding && !recipe.waiting && !recipe.idle;
  const idle = recipe.cluster ? make('p', { class: 'bad' }, 'No master is running, so no tasks are assigned.') : quiet('Idle');
  return make('li', { class: recipe.cluster && 'wide', 'data-key': recipe.path },
    make('h3', {}, `${recipe.kind} `, link('tree', recipe.path, recipe.path)),
    recipe.value && make('p', {}, visible(recipe.value)),
    isIdle ? idle : '',
    list(recipe.titles[0], recipe.holding, recipe.holders, isNamed, arrival),
    list(recipe.titles[1], recipe.waiting, recipe.line, isNamed, arrival),
    list('Waiting consumers', recipe.idle, recipe.consumers, false, 'joined'),
    recipe.cluster && [workers(recipe.cluster), tasks(recipe, filter)]);
}

/**
 * @param {string} title
 * @param {number} count
 * @param {any[]} rows
 * @param {boolean} isNamed
 * @param {string} arrival
 */
const list = (title, count, rows, isNamed, arrival) => count ? [
  make('p', {}, count > 1 ? `${title} (${number(count)})` : title),
  make('ol', {}, rows.map((row) => participant(row, isNamed, arrival))),
  more(count, rows),
] : [];

/** @param {number} count @param {any[]} rows */
const more = (count, rows) => rows.length < count ? quiet(`and ${number(count - rows.length)} more`) : '';

/** @param {any} row @param {boolean} isNamed @param {string} arrival */
function participant(row, isNamed, arrival) {
  const [who, ...details] = [isNamed && visible(row.name), visible(row.note), row.client, row.session && sessionLink(row.session)]
    .filter((detail) => detail);
  return make('li', {},
    row.does ? `${row.does}: ` : '', make('strong', {}, who ?? row.name),
    row.since ? `, ${row.does === 'leaving' ? 'finished' : arrival} ${age(row.since)} ago` : '',
    row.priority === null ? '' : `, priority ${row.priority}`,
    row.due === null ? '' : `, due ${time(row.due)}`,
    row.consumer === null ? '' : `, claimed by ${visible(row.consumer)}`,
    make('div', { class: 'quiet' }, details.map((detail, at) => [at ? ' · ' : '', detail])));
}

/** @param {any} worker */
function workerColor(worker) {
  if (isPenalized(worker)) return 'caution';
  return worker.state === 'live' ? 'good' : null;
}

/** @param {any} cluster */
const workers = (cluster) => [
  make('p', {}, `Workers (${number(cluster.worker_count)})`),
  cluster.worker_count ? table('Workers', [
    ['Worker', (row) => visible(row.id)],
    ['State', (row) => make('span', { class: workerColor(row) }, row.state)],
    ['Address', (row) => visible(row.address ?? '')],
    ['Tasks', (row) => number(row.tasks), true],
    ['Capacity', (row) => number(row.capacity), true],
    ['Load', (row) => number(row.load), true],
    ['Session', (row) => row.session ? sessionLink(row.session) : ''],
    ['Backoff', (row) => row.backoff ? `until ${time(row.backoff.until)}: ${visible(row.backoff.reason)}` : ''],
  ], cluster.workers) : '',
  more(cluster.worker_count, cluster.workers),
];

/**
 * Creates the form that filters a cluster's tasks. The server applies the filter, because it sends only the first tasks.
 * @param {string} path
 * @param {string} filter
 */
const taskFilter = (path, filter) => lineForm({ class: filter ? 'line target' : 'line', 'data-key': filter },
  (text) => url('recipes', { path, tasks: text.trim() }),
  make('input', {
    type: 'search', value: filter, placeholder: 'Name, worker, state or "unserved"', 'aria-label': 'Task filter',
    autocapitalize: 'none', spellcheck: 'false',
  }),
  make('button', { type: 'submit' }, 'Filter'));

/**
 * Returns the state of a task, with the old tasks that must stop first.
 * @param {any} task
 */
export const stateOf = ({ state, waits_for: predecessors }) =>
  predecessors.length ? `${state} ${state === 'waiting' ? 'for' : 'after'} ${predecessors.join(', ')}` : state;

/** @param {any} task */
const taskState = (task) => make('span', { class: task.state === 'open' ? 'good' : 'bad' }, visible(stateOf(task)));

/** @param {any} recipe @param {string} filter */
function tasks({ path, cluster }, filter) {
  const states = Object.entries(cluster.states).map(([state, count]) => `${number(count)} ${state}`);
  return make('section', {},
    make('p', {}, `Tasks (${states.join(', ') || 0})`),
    cluster.task_count ? taskFilter(path, filter) : '',
    filter ? quiet(`The filter matches ${number(cluster.matching)} of ${number(cluster.task_count)} tasks.`) : '',
    cluster.causes.length ? quiet('The old tasks that they wait for are listed first.') : '',
    cluster.matching ? table('Tasks', [
      ['Task', (row) => visible(row.name)],
      ['State', taskState],
      ['Worker', (row) => visible(row.worker ?? '')],
      ['Age', (row) => age(row.since), true],
      ['Pinned to', (row) => visible(row.pinned_to ?? '')],
      ['Failures', (row) => number(row.attempts), true],
      ['Retry at', (row) => time(row.retry_at)],
      ['Last error', (row) => visible(row.error ?? '')],
    ], [...cluster.causes, ...cluster.tasks]) : '',
    more(cluster.matching, cluster.tasks));
}
