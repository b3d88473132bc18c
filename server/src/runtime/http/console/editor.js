// The forms that create, edit and delete znodes.

import { button, make, quiet, url } from './elements.js';
import { openPanel } from './panel.js';
import { ask, change, Conflict } from './server.js';
import { Draft, isJson, jsonError, looksLikeJson } from './text.js';

/** The znode in which the servers publish their membership. */
const CONFIG = '/zookeeper/config';

/** @param {string} label */
const consent = (label) => make('label', {}, make('input', { type: 'checkbox', required: true }), ` ${label}`);

/**
 * Creates a text area for a znode's data. If JSON is expected, invalid JSON must be confirmed.
 * @param {string} stored
 */
function dataField(stored) {
  const draft = new Draft(stored);
  const area = /** @type {HTMLTextAreaElement} */ (
    make('textarea', { rows: 6, spellcheck: 'false', autocapitalize: 'none', 'aria-label': 'Data' }));
  area.value = draft.value;
  const warning = make('div', { class: 'warning', role: 'alert' });
  const wasJson = isJson(stored);
  area.addEventListener('input', () => {
    draft.update(area.value, area.selectionEnd);
    const error = wasJson || (!stored && looksLikeJson(area.value)) ? jsonError(area.value) : null;
    warning.replaceChildren(...error === null ? [] : [
      make('p', {}, make('strong', {}, 'This is not valid JSON: '), error),
      consent('Store it anyway'),
    ]);
  });
  return { draft, field: [area, warning] };
}

/** @param {string} path */
const show = (path) => url('tree', { path });

/**
 * Returns whether the data of a znode is shown completely, and as text.
 * @param {any} node
 */
const isText = (node) => node.readable && !node.binary && !node.cut;

/**
 * Returns the parameters that make a write fail if the znode has changed. A re-created znode can have the same version.
 * @param {any} node
 */
const unchanged = ({ path, stat }) => ({ path, version: String(stat.version), czxid: stat.czxid });

/**
 * Shows what another client has stored during an edit.
 * @param {any} node
 */
const otherValue = (node) => isText(node) ? [
  make('p', {}, make('strong', {}, 'Another client has stored this value:')),
  make('pre', { tabindex: 0 }, node.data),
  consent('Replace it with my text'),
] : [make('p', {}, 'Another client has stored data that cannot be edited here.')];

/** @param {any} node */
function edit(node) {
  const { path } = node;
  const { draft, field } = dataField(node.data);
  const conflict = make('div', { class: 'warning' });
  /** The last state of the znode that this form has shown. */
  let base = node;
  /** @param {Error} error the error to report if the znode does not hold the draft */
  const compare = async (error) => {
    const current = await ask('znode', { path });
    if (isText(current) && current.data === draft.text) return;
    if (!current.stat) throw error;
    const hasChanged = current.stat.mzxid !== base.stat.mzxid || current.stat.version !== base.stat.version;
    if (hasChanged) conflict.replaceChildren(...otherValue(current));
    if (isText(current)) base = current;
    throw error;
  };
  const send = async () => {
    if (draft.text === base.data) {
      // An identical write would still fire watches, and would turn null data into empty data.
      await compare(new Conflict(`Failed to write ${path}: the znode was modified since it was loaded`));
    } else {
      // An earlier attempt without a response may have been applied.
      await change('PUT', unchanged(base), draft.text).catch((error) => {
        if (error instanceof Conflict) return compare(error);
        throw error;
      });
    }
    return show(path);
  };
  openPanel({ title: `Edit ${path}`, verb: 'Save', fields: [field, conflict], send, hasDraft: () => draft.isChanged });
}

/** @param {string} below the path prefix of the child */
function create(below) {
  const { draft, field } = dataField('');
  const name = /** @type {HTMLInputElement} */ (
    make('input', { id: 'name', required: true, autocapitalize: 'none', spellcheck: 'false' }));
  const choices = Object.entries({ parent: 'protected like the parent', own: 'creator only', open: 'anyone' });
  const acl = /** @type {HTMLSelectElement} */ (
    make('select', { id: 'acl' }, choices.map(([value, text]) => make('option', { value }, text))));
  openPanel({
    title: `Create a znode under ${below}`,
    verb: 'Create',
    fields: [make('label', { for: 'name' }, 'Name'), name, field, make('label', { for: 'acl' }, 'ACL'), acl],
    hasDraft: () => draft.isChanged || name.value !== '',
    async send() {
      const path = below + name.value;
      await change('POST', { path, acl: acl.value }, draft.text);
      return show(path);
    },
  });
}

/** @param {any} node */
function remove(node) {
  const { path } = node;
  openPanel({
    title: `Permanently delete ${path}?`,
    verb: 'Delete',
    fields: [],
    async send() {
      await change('DELETE', unchanged(node));
      return show(path.slice(0, path.lastIndexOf('/')) || '/');
    },
  });
}

/**
 * Returns why a znode cannot be deleted here, or null if it can.
 * @param {any} node
 */
function deleteObstacle(node) {
  if (node.built_in) return 'A built-in znode cannot be deleted.';
  if (!node.stat) return 'The ACL hides the version of this znode, so it cannot be deleted here.';
  return node.total ? 'To delete this znode, delete its children first, or use "deleteall" in quorate-cli.' : null;
}

/**
 * Creates the buttons that modify a znode.
 * @param {any} node
 * @param {string} below the path prefix of its children
 */
export function editor(node, below) {
  if (node.path === CONFIG) return quiet('The servers maintain this znode. To change the members, use "reconfig" in quorate-cli.');
  /** @type {(text: string, action: () => void) => HTMLElement} */
  const offer = (text, action) => button(text, action, { 'data-key': text });
  const obstacle = deleteObstacle(node);
  const buttons = make('p', { class: 'buttons', 'data-key': node.path },
    isText(node) ? offer('Edit data', () => edit(node)) : '',
    node.stat?.owner ? '' : offer('Create child', () => create(below)),
    obstacle ? '' : offer('Delete', () => remove(node)));
  return [buttons, obstacle && quiet(obstacle)];
}
