// The panel with the one form that changes something. It is outside the view, so neither a refresh nor a link discards a draft.

import { button, element, make, refresh, visible } from './elements.js';

/**
 * @typedef {object} Change
 * @property {string} title names the target, because the user may move on to another page
 * @property {string} verb
 * @property {import('./elements.js').Child[]} fields
 * @property {() => Promise<string>} send returns the URL of the result
 * @property {() => boolean} [hasDraft] whether the user has entered something
 */

const panel = element('panel');
/** @typedef {{change: Change, message: HTMLElement, isSent: boolean, opener: Element | null}} Form */
/** @type {Form | null} */
let opened = null;
/**
 * The identity of the user, once the server has accepted it.
 * @type {string | null}
 */
let user = null;
/**
 * The form of a user whose login has ended. It is not in the page.
 * @type {{user: string, form: Form, content: Element[]} | null}
 */
let suspended = null;

/** Returns whether closing a form would lose a draft or the outcome of a change. */
const isInUse = (form = opened) => Boolean(form?.isSent || form?.change.hasDraft?.());

/** Returns whether the form may be closed, and asks the user if it is in use. */
export const mayDiscard = () => !isInUse() || confirm(`Discard the open form "${opened?.change.title}"?`);

export function closePanel() {
  opened = null;
  panel.replaceChildren();
}

/** Removes the form from the page until its user logs in again. */
export function suspendPanel() {
  if (opened && user !== null) suspended = { user, form: opened, content: [...panel.children] };
  user = null;
  closePanel();
}

/**
 * Restores a suspended form if it belongs to this user, and otherwise discards it.
 * @param {string} identity the user that the server has accepted
 */
export function resumePanel(identity) {
  // A browser can present another certificate without a new login.
  if (user !== null && user !== identity) closePanel();
  user = identity;
  if (suspended?.user === identity && !opened) {
    opened = suspended.form;
    panel.replaceChildren(...suspended.content);
  }
  suspended = null;
}

/** Closes the form, and returns the keyboard focus to the button that opened it. */
function dismiss() {
  const opener = opened?.opener;
  closePanel();
  (opener instanceof HTMLButtonElement && opener.isConnected ? opener : element('main')).focus({ preventScroll: true });
}

/** Returns whether a change awaits its response, and if so, tells the user. */
function mustWait() {
  if (!opened?.isSent) return false;
  opened.message.textContent = 'The change has been sent, so it cannot be cancelled. Wait for the response.';
  return true;
}

/**
 * Opens a form in place of the previous one.
 * @param {Change} change
 */
export function openPanel(change) {
  if (mustWait() || !mayDiscard()) return;
  const mine = { change, message: make('p', { class: 'problem', role: 'alert' }), isSent: false, opener: document.activeElement };
  opened = mine;
  const origin = location.hash;
  const fields = make('fieldset', {}, change.fields);
  const submit = make('button', { type: 'submit', class: 'primary' }, change.verb);
  const form = make('form', { class: 'edit' }, make('h3', {}, visible(change.title)), fields, mine.message,
    make('p', { class: 'buttons' }, submit, button('Cancel', () => mustWait() || dismiss())));
  /** @param {boolean} isSent */
  const setSent = (isSent) => {
    mine.isSent = isSent;
    for (const control of [fields, submit]) control.toggleAttribute('disabled', isSent);
  };
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    mine.message.textContent = '';
    setSent(true);
    try {
      const result = await change.send();
      if (suspended?.form === mine) suspended = null;
      if (opened !== mine) return;
      dismiss();
      if (location.hash === origin) location.hash = result;
    } catch (error) {
      mine.message.textContent = /** @type {Error} */ (error).message;
      setSent(false);
      // Disabling the controls has taken the focus from them.
      if (document.activeElement === document.body) submit.focus({ preventScroll: true });
      panel.scrollTop = panel.scrollHeight;
    }
    refresh();
  });
  panel.replaceChildren(form);
  /** @type {HTMLElement | null} */ (form.querySelector('input, textarea, button[type=button]'))?.focus({ preventScroll: true });
}

addEventListener('hashchange', () => isInUse() || closePanel());
addEventListener('beforeunload', (event) => isInUse(opened ?? suspended?.form) && event.preventDefault());
panel.addEventListener('keydown', (event) => {
  if (event.key === 'Escape' && !event.isComposing && !mustWait() && mayDiscard()) dismiss();
});
