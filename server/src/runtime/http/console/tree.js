// The tree view: an expandable outline with a filter, beside the selected znode.

import { editor } from './editor.js';
import {
  button, bytes, finder, link, make, number, numbers, pager, quiet, refresh, sessionLink, table, time,
} from './elements.js';
import { ask, askIfExists, TooLong } from './server.js';
import { indented, isJson } from './text.js';

/** @typedef {import('./elements.js').Child} Child */

/** The number of children that a branch shows at first, and at most. */
const [STEP, MAX_SHOWN] = [100, 1000];
/** The number of levels that the outline opens for a selected znode. Each costs a request. */
const MAX_REVEALED_DEPTH = 20;
const FILTER_DELAY_MILLIS = 250;
/** A longer filter might not fit into a request. */
const MAX_FILTER_LENGTH = 1000;

/** The state of the outline, which outlives each rendering. */
const outline = {
  /** The number of children shown in each expanded branch. */
  expanded: new Map([['/', STEP]]),
  selected: '',
  filter: sessionStorage.getItem('filter') ?? '',
  filterTimer: 0,
};

/** Forgets what the previous user has seen. */
export function resetOutline() {
  Object.assign(outline, { expanded: new Map([['/', STEP]]), selected: '', filter: '' });
  sessionStorage.removeItem('filter');
}

/** @param {string} path */
const prefix = (path) => path === '/' ? '/' : `${path}/`;
/** @param {string} path */
const components = (path) => path.split('/').filter((name) => name);

/**
 * Selects a znode and expands its ancestors.
 * @param {string} path
 */
function select(path) {
  if (path === outline.selected) return;
  outline.selected = path;
  const names = components(path).slice(0, MAX_REVEALED_DEPTH);
  for (const depth of names.keys()) {
    const ancestor = `/${names.slice(0, depth).join('/')}`;
    if (!outline.expanded.has(ancestor)) outline.expanded.set(ancestor, STEP);
  }
}

/**
 * @param {string} path
 * @param {string} text
 */
function nodeLink(path, text) {
  const made = link('tree', path, text);
  made.title = path;
  if (path === outline.selected) made.setAttribute('aria-current', 'true');
  return made;
}

/**
 * Renders a znode and, if it is expanded, its children.
 * @param {string} path
 * @param {{name: string, children: number | null, ephemeral?: boolean, pinned?: boolean}} row its ACL may hide the numbers
 * @returns {Promise<HTMLElement>}
 */
async function item(path, row) {
  const isOpen = Boolean(row.children) && outline.expanded.has(path);
  const toggle = button('', () => {
    if (!outline.expanded.delete(path)) outline.expanded.set(path, STEP);
    refresh();
  }, { class: 'toggle', 'aria-expanded': String(isOpen), 'aria-label': `Children of ${path}` });
  return make('li', { class: row.pinned ? 'pinned' : null, 'data-key': path },
    make('div', { class: 'row' },
      row.children ? toggle : make('span', { class: 'toggle' }),
      nodeLink(path, row.name),
      row.ephemeral ? make('span', { class: 'badge' }, 'ephemeral') : '',
      row.children ? make('span', { class: 'count' }, number(row.children)) : ''),
    isOpen ? make('ul', {}, await branch(path)) : '');
}

/**
 * Like `askIfExists`, but returns `{ tooLong: message }` for such a path, so that the rest of the page is still shown.
 * @param {string} what
 * @param {import('./elements.js').Parameters} parameters
 */
const askIfFits = (what, parameters) => askIfExists(what, parameters).catch((error) => {
  if (error instanceof TooLong) return { tooLong: error.message };
  throw error;
});

/**
 * Renders the first children of a znode.
 * @param {string} path
 * @returns {Promise<Child[]>}
 */
async function branch(path) {
  const count = outline.expanded.get(path) ?? STEP;
  const listing = await askIfFits('branch', { path, count: String(count) });
  if (!listing) return [];
  if (!listing.readable) return [make('li', { class: 'note' }, listing.tooLong ?? 'The ACL does not allow listing.')];
  const below = prefix(path);
  /** @type {any[]} */
  const rows = listing.children;
  // The way to the selected znode stays visible even if it is beyond the first children.
  const [next] = outline.selected.startsWith(below) ? components(outline.selected.slice(below.length)) : [];
  if (listing.more && next && !rows.some((row) => row.name === next)) {
    const pinned = await askIfFits('branch', { path: below + next, count: '0' });
    if (pinned) rows.unshift({ name: next, children: pinned.total, pinned: true });
  }
  const items = await Promise.all(rows.map((row) => item(below + row.name, row)));
  if (!listing.more) return items;
  const more = button('Show more', () => {
    outline.expanded.set(path, count + STEP);
    refresh();
  }, { class: 'plain' });
  return [items, make('li', { class: 'note' }, `${number(count)} of ${number(listing.total)}. `,
    count < MAX_SHOWN ? more : 'Use the filter to find others.')];
}

/** Renders the znodes that match the filter, grouped by parent. */
async function matches() {
  // Pasted text often has a space at its end. Only spaces are a search for them.
  const { paths, total, complete } = await ask('search', { filter: outline.filter.trim() || outline.filter });
  /** @type {Map<string, HTMLElement[]>} */
  const parents = new Map();
  for (const path of paths) {
    const slash = path.lastIndexOf('/');
    const parent = path.slice(0, slash) || '/';
    const row = make('li', { 'data-key': path }, make('div', { class: 'row' }, nodeLink(path, path.slice(slash + 1))));
    parents.set(parent, [...parents.get(parent) ?? [], row]);
  }
  const counted = total === 1 ? '1 match' : `${number(total)} matches`;
  return [
    make('li', { class: 'note', role: 'status' }, paths.length < total ? `The first ${paths.length} of ${counted}` : counted,
      complete ? '' : '; the tree is too large to scan completely'),
    [...parents].map(([parent, rows]) => make('li', {},
      make('div', { class: 'row parent' }, nodeLink(parent, parent)), make('ul', {}, rows))),
  ];
}

/** @param {Event} event */
function changeFilter(event) {
  outline.filter = /** @type {HTMLInputElement} */ (event.target).value;
  sessionStorage.setItem('filter', outline.filter);
  clearTimeout(outline.filterTimer);
  outline.filterTimer = setTimeout(refresh, FILTER_DELAY_MILLIS);
}

/** Renders the outline with its filter. */
async function navigation() {
  const items = await (outline.filter ? matches() : branch('/'));
  const filter = make('input', {
    type: 'search', maxlength: MAX_FILTER_LENGTH, value: outline.filter, placeholder: 'Filter by name or path', 'aria-label': 'Filter',
    autocapitalize: 'none', spellcheck: 'false', oninput: changeFilter,
  });
  return make('aside', { 'aria-label': 'Znodes' }, filter, make('ul', { class: 'outline' }, items));
}

/**
 * Returns the size of a znode's data, unless its ACL hides that.
 * @param {any} node
 */
function size(node) {
  if (node.null) return 'null';
  return node.bytes === null ? '' : bytes(node.bytes);
}

/** @param {any} node */
function data(node) {
  if (!node.readable) return make('p', { class: 'problem' }, 'The ACL does not allow you to read this znode.');
  const json = !node.binary && !node.cut && isJson(node.data);
  return [
    make('h3', {}, `Data: ${size(node)}${node.binary ? ', binary' : json ? ', JSON' : ''}`),
    node.bytes ? make('pre', { tabindex: 0, 'data-key': node.path }, json ? indented(node.data) : node.data) : '',
    node.cut ? quiet('The data is truncated, so it cannot be edited here.') : '',
    node.binary && !node.cut ? quiet('Binary data cannot be edited here. Use "set" in quorate-cli.') : '',
  ];
}

/**
 * Renders the stat, the ACL and the number of children.
 * @param {any} node
 */
function metadata({ stat, acl, total }) {
  /** @type {(millis: number | null, zxid: string) => Child} */
  const moment = (millis, zxid) => millis === null ? null : [time(millis), make('small', {}, `zxid ${zxid}`)];
  return [
    numbers([
      ['Version', number(stat.version)],
      ['Created', moment(stat.created, stat.czxid)],
      ['Modified', moment(stat.modified, stat.mzxid)],
      ['Ephemeral owner', stat.owner && sessionLink(stat.owner)],
    ]),
    make('h3', {}, 'ACL'),
    make('ul', {}, acl.map((/** @type {string} */ entry) => make('li', {}, make('code', {}, entry)))),
    make('h3', {}, `Children: ${number(total)}`),
  ];
}

/**
 * Renders a znode with a page of its children.
 * @param {any} node
 * @param {string | undefined} after
 */
function details(node, after) {
  if (node.tooLong) return make('p', { class: 'problem' }, node.tooLong);
  const { path } = node;
  const below = prefix(path);
  return [
    data(node),
    editor(node, below),
    node.stat ? metadata(node) : '',
    node.children.length ? table('Children', [
      ['Name', (row) => link('tree', below + row.name, row.name)],
      ['Children', (row) => number(row.children), true],
      ['Data', size, true],
      ['Ephemeral', (row) => row.ephemeral ? 'yes' : ''],
    ], node.children) : '',
    pager('tree', { path, after }, node.more && node.children.at(-1).name),
  ];
}

/** @param {import('./elements.js').Parameters} parameters */
export async function tree({ path = '/', after }) {
  select(path);
  const node = await askIfFits('znode', { path, after });
  const names = components(path);
  const trail = names.map((name, at) => [' / ', link('tree', `/${names.slice(0, at + 1).join('/')}`, name)]);
  return [make('div', { class: 'split' },
    await navigation(),
    make('section', { 'aria-label': 'Znode' },
      finder('tree', path, 'Path'),
      make('h2', {}, link('tree', '/', 'root'), trail),
      node ? details(node, after) : make('p', { class: 'problem' }, 'The znode does not exist.')))];
}
