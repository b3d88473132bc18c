// DOM and formatting helpers. Client-supplied data is always inserted as text, never as markup.

/** @typedef {string | Node | null | readonly any[]} Child */
/** @typedef {Record<string, string | undefined>} Parameters */
/**
 * A table column: its title, its cell renderer, and whether it is numeric.
 * @typedef {[string, (row: any) => Child, boolean?]} Column
 */

/** @param {string} id */
export const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** Renders the current view again. */
export const refresh = () => dispatchEvent(new Event('refresh'));

/**
 * Creates an element: `make('a', {href: '#'}, 'text', other)`. An attribute such as `onclick` takes a function.
 * @param {string} tag
 * @param {Record<string, any>} attributes
 * @param {Child[]} children
 */
export function make(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * @template {Element} T
 * @param {T} made
 * @param {Record<string, any>} attributes
 * @param {Child[]} children
 * @returns {T}
 */
function fill(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') {
      Reflect.set(made, name, value);
    } else if (value !== null && value !== undefined && value !== false) {
      made.setAttribute(name, value);
    }
  }
  const flat = /** @type {(string | Node | null)[]} */ (children.flat(9));
  made.append(...flat.filter((child) => child !== null).filter((child) => child !== ''));
  return made;
}

/** @param {number | null | undefined} value */
export const number = (value) => value === null || value === undefined ? '' : value.toLocaleString('en');

/**
 * Formats a local time as `2026-01-31 23:59:00`, which is the Swedish convention.
 * @param {number | null} millis
 */
export const time = (millis) => millis === null ? '' : new Date(millis).toLocaleString('sv');

/** @param {number} count */
export function bytes(count) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  while (count >= 1024 && unit < units.length - 1) {
    count /= 1024;
    unit += 1;
  }
  return `${unit ? count.toFixed(1) : count} ${units[unit]}`;
}

/** @param {number} millis */
export function duration(millis) {
  const seconds = Math.floor(millis / 1000);
  const [days, hours, minutes] = [seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60].map(Math.floor);
  if (days) return `${days} d ${hours} h`;
  if (hours) return `${hours} h ${minutes} min`;
  if (!minutes) return `${seconds} s`;
  return seconds % 60 ? `${minutes} min ${seconds % 60} s` : `${minutes} min`;
}

/**
 * Formats an age in whole minutes, so that the text does not change on every refresh.
 * @param {number | null} since
 */
export function age(since) {
  if (since === null) return '';
  const minutes = Math.floor((Date.now() - since) / 60000);
  return minutes < 1 ? 'less than a minute' : duration(minutes * 60000);
}

/** Display names for the abbreviated operations. */
const OPERATIONS = new Map(Object.entries({
  SESS: 'connect', CREA: 'create', DELE: 'delete', EXIS: 'exists', GETD: 'get', SETD: 'set', GETA: 'getAcl',
  SETA: 'setAcl', GETC: 'ls', SYNC: 'sync', PING: 'ping', MULT: 'transaction', CLOS: 'close', MLTR: 'multiRead',
  ADDW: 'addWatch', SETW: 'setWatches', STW2: 'setWatches', NA: '',
}));

/** @param {string | null} name */
export const operation = (name) => OPERATIONS.get(name ?? 'NA') ?? name;

/** Characters that are invisible, or that reorder the text around them. */
const INVISIBLE = /[\p{Cc}\p{Default_Ignorable_Code_Point}]/gu;
/** The invisible characters that shape the letters or emoji next to them. */
const SHAPING = /[\p{Join_Control}\p{Variation_Selector}]/u;

/**
 * Escapes the invisible characters of a text.
 * @param {string} text
 */
export function visible(text) {
  const hasGlyphs = text.replace(INVISIBLE, '').trim() !== '';
  return text.replace(INVISIBLE, (char) => hasGlyphs && SHAPING.test(char) ? char : `\\u{${char.codePointAt(0)?.toString(16)}}`);
}

/** @param {string} text */
export const quiet = (text) => make('p', { class: 'quiet' }, text);

/**
 * Explains which members could not be queried.
 * @param {string} what
 * @param {{id: number, why: string}[]} members
 */
export const unavailable = (what, members) => members.length ? make('div', { class: 'warning' },
  members.map(({ id, why }) => make('p', {}, `The ${what} of server ${id} are not shown: ${why}.`))) : '';

/**
 * Returns the URL of a view.
 * @param {string} view
 * @param {Parameters} parameters
 */
export function url(view, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  return `#/${view}?${given.map(([name, value]) => `${name}=${encodeURIComponent(value ?? '')}`).join('&')}`;
}

/**
 * Creates a link to a znode in a view. A blank name is quoted, so that there is something to see.
 * @param {string} view
 * @param {string} path
 * @param {string} text
 */
export const link = (view, path, text) =>
  make('a', { class: 'path', href: url(view, { path }) }, visible(text.trim() ? text : `"${text}"`));

/**
 * @param {string} id
 * @param {string} [text]
 */
export const sessionLink = (id, text) =>
  make('a', { class: text ? null : 'path', href: url('session', { id }) }, text ?? id);

/**
 * @param {string} text
 * @param {() => void} action
 * @param {Record<string, any>} [attributes]
 */
export const button = (text, action, attributes = {}) =>
  make('button', { type: 'button', onclick: () => void action(), ...attributes }, text);

/**
 * Creates a form with one input, which leads to another URL.
 * @param {Record<string, any>} attributes
 * @param {(text: string) => string} target returns the URL for the text of the input
 * @param {Child[]} children
 */
export function lineForm(attributes, target, ...children) {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = target(/** @type {Element} */ (event.target).querySelector('input')?.value ?? '');
  };
  return make('form', { class: 'line', onsubmit, ...attributes }, children);
}

/**
 * Creates a path input form.
 * @param {string} view
 * @param {string | undefined} path
 * @param {string} label
 */
export const finder = (view, path, label) => lineForm({ 'data-key': path },
  (text) => url(view, { path: `/${text.split('/').filter((step) => step).join('/')}` }),
  make('label', { for: 'path' }, label),
  make('input', { id: 'path', value: path || '/', autocapitalize: 'none', spellcheck: 'false' }),
  make('button', { type: 'submit' }, 'Show'));

/**
 * Creates links to the first and the next page.
 * @param {string} view
 * @param {Parameters} parameters
 * @param {string | false} next
 */
export const pager = (view, parameters, next) => make('p', {},
  parameters.after ? make('a', { href: url(view, { ...parameters, after: '' }) }, 'First page') : '',
  parameters.after && next ? ' · ' : '',
  next ? make('a', { href: url(view, { ...parameters, after: next }) }, 'Next page') : '');

/**
 * @param {string} caption
 * @param {Column[]} columns
 * @param {any[]} rows
 */
export function table(caption, columns, rows) {
  /** @param {boolean | undefined} numeric */
  const kind = (numeric) => numeric ? 'number' : null;
  const head = columns.map(([title, , numeric]) => make('th', { scope: 'col', class: kind(numeric) }, title));
  const body = rows.map((row) => {
    const cells = columns.map(([title, cell, numeric]) => make('td', { 'data-label': title, class: kind(numeric) }, cell(row)));
    return make('tr', { 'data-key': cells[0].textContent }, cells);
  });
  return make('div', { class: 'scroll', 'data-key': caption }, make('table', { 'aria-label': caption },
    make('thead', {}, make('tr', {}, head)), make('tbody', {}, body)));
}

/** @param {[string, Child][]} pairs those without a value are omitted */
export const numbers = (pairs) => make('dl', { class: 'numbers' },
  pairs.filter(([, value]) => value).map(([name, value]) => make('div', {}, make('dt', {}, name), make('dd', {}, value))));

/**
 * Draws a time series.
 * @param {string} title
 * @param {number[]} values
 * @param {(value: number) => string} shown
 * @param {string} span the time span that the values cover
 */
export function chart(title, values, shown, span) {
  const [width, height] = [300, 60];
  const most = Math.max(...values, 0);
  const points = values.map((value, at) => {
    const x = values.length > 1 ? at / (values.length - 1) * width : width;
    return `${x.toFixed(1)},${(height - 1 - value / (most || 1) * (height - 4)).toFixed(1)}`;
  });
  const last = shown(values.at(-1) ?? 0);
  /** @type {(tag: string, attributes: Record<string, any>, ...children: Child[]) => Element} */
  const svg = (tag, attributes, ...children) =>
    fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
  return make('figure', { class: 'chart' },
    make('figcaption', {}, make('span', {}, title), make('strong', {}, last)),
    svg('svg', {
      viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img',
      'aria-label': `${title} in the last ${span}: now ${last}, peak ${shown(most)}`,
    },
    svg('polygon', { points: `0,${height} ${points.join(' ')} ${width},${height}` }),
    svg('polyline', { points: points.join(' ') })),
    make('p', { class: 'quiet' }, `${span}, peak ${shown(most)}`));
}
