// The recipes view: a card for each lock, election, queue, cluster and so on.

import { age, finder, link, make, number, quiet, sessionLink, table, time, visible } from './elements.js';
import { ask } from './server.js';

/** The recipes whose znode names are meaningful to people. */
const NAMED = ['Group', 'Partitioner', 'Queue', 'Service'];

/** @param {import('./elements.js').Parameters} parameters */
export async function recipes({ path }) {
  const found = await ask('recipes', { path });
  return [
    make('h2', {}, 'Recipes'),
    finder('recipes', path, 'Under path'),
    found.recipes.length ? make('ul', { class: 'cards' }, found.recipes.map(card))
      : quiet('No locks, elections, barriers, groups, queues or clusters were found under this path.'),
    found.complete ? '' : quiet('The scan was truncated. Enter a more specific path.'),
  ];
}

/** @param {any} recipe */
function card(recipe) {
  const isNamed = NAMED.includes(recipe.kind);
  const isIdle = !recipe.holding && !recipe.waiting && !recipe.idle;
  const idle = recipe.cluster ? make('p', { class: 'bad' }, 'No master is running, so no tasks are assigned.') : quiet('Idle');
  return make('li', { class: recipe.cluster && 'wide' },
    make('h3', {}, `${recipe.kind} `, link('tree', recipe.path, recipe.path)),
    recipe.value && make('p', {}, visible(recipe.value)),
    isIdle ? idle : '',
    list(recipe.titles[0], recipe.holding, recipe.holders, isNamed),
    list(recipe.titles[1], recipe.waiting, recipe.line, isNamed),
    list('Waiting consumers', recipe.idle, recipe.consumers, false),
    recipe.cluster && [workers(recipe.cluster), tasks(recipe.cluster)]);
}

/**
 * @param {string} title
 * @param {number} count
 * @param {any[]} rows
 * @param {boolean} isNamed
 */
const list = (title, count, rows, isNamed) => count ? [
  make('p', {}, count > 1 ? `${title} (${number(count)})` : title),
  make('ol', {}, rows.map((row) => participant(row, isNamed))),
  more(count, rows),
] : [];

/** @param {number} count @param {any[]} rows */
const more = (count, rows) => rows.length < count ? quiet(`and ${number(count - rows.length)} more`) : '';

/** @param {any} row @param {boolean} isNamed */
function participant(row, isNamed) {
  const [who, ...details] = [isNamed && visible(row.name), visible(row.note), row.client, row.session && sessionLink(row.session)]
    .filter((detail) => detail);
  return make('li', {},
    row.does ? `${row.does}: ` : '', make('strong', {}, who ?? row.name),
    row.since ? ` for ${age(row.since)}` : '',
    make('div', { class: 'quiet' }, details.map((detail, at) => [at ? ' · ' : '', detail])));
}

/** @param {any} cluster */
const workers = (cluster) => [
  make('p', {}, `Workers (${number(cluster.worker_count)})`),
  cluster.worker_count ? table('Workers', [
    ['Worker', (row) => visible(row.id)],
    ['State', (row) => make('span', { class: row.state === 'live' && 'good' }, row.state)],
    ['Address', (row) => visible(row.address ?? '')],
    ['Tasks', (row) => number(row.tasks), true],
    ['Capacity', (row) => number(row.capacity), true],
    ['Load', (row) => number(row.load), true],
    ['Session', (row) => row.session ? sessionLink(row.session) : ''],
    ['Backoff', (row) => row.backoff ? `until ${time(row.backoff.until)}: ${visible(row.backoff.reason)}` : ''],
  ], cluster.workers) : '',
  more(cluster.worker_count, cluster.workers),
];

/** @param {any} cluster */
function tasks(cluster) {
  const states = Object.entries(cluster.states).map(([state, count]) => `${number(count)} ${state}`);
  return [
    make('p', {}, `Tasks (${states.join(', ') || 0})`),
    cluster.task_count ? table('Tasks', [
      ['Task', (row) => visible(row.name)],
      ['State', (row) => make('span', { class: row.state === 'open' ? 'good' : 'bad' }, row.state)],
      ['Worker', (row) => visible(row.worker ?? '')],
      ['Age', (row) => age(row.since), true],
      ['Pinned to', (row) => visible(row.pinned_to ?? '')],
      ['Failures', (row) => number(row.attempts), true],
      ['Retry at', (row) => time(row.retry_at)],
      ['Last error', (row) => visible(row.error ?? '')],
    ], cluster.tasks) : '',
    more(cluster.task_count, cluster.tasks),
  ];
}
