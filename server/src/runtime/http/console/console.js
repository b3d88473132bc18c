// The console's entry point: login, routing and periodic refresh.

import { element, finder, make } from './elements.js';
import { isInDoubt, noteFailure, noteStatus, noteView, resetFreshness } from './freshness.js';
import { closePanel, mayDiscard, resumePanel, suspendPanel } from './panel.js';
import { patchChildren } from './patch.js';
import { ask, identity, isKnown, logIn, serverWork } from './server.js';
import { resetOutline } from './tree.js';
import { views } from './views.js';

const [REFRESH_MILLIS, MAX_REFRESH_MILLIS] = [2000, 20_000];

/** @param {string} id */
const input = (id) => /** @type {HTMLInputElement} */ (element(id));
const [main, login, nav] = ['main', 'login', 'views'].map(element);
/**
 * The URL fragment of the content.
 * @type {string | null}
 */
let shown = null;
/**
 * The identity of the user, once the server has accepted it.
 * @type {string | null}
 */
let user = null;
/**
 * The page of a user whose login has ended. Its address may name a znode that the next user may not list.
 * @type {{user: string, hash: string} | null}
 */
let lastPage = null;

/**
 * Returns the view and the parameters in the URL fragment.
 * @returns {[string, Record<string, string>]}
 */
function place() {
  const [view, query] = location.hash.replace(/^#\/?/, '').split('?');
  return [Object.hasOwn(views, view) ? view : 'ensemble', Object.fromEntries(new URLSearchParams(query))];
}

/**
 * Returns a function that starts a periodic request, or restarts it and discards a pending response.
 * @template T
 * @param {() => Promise<T>} request
 * @param {(result: T, requestedAt: number) => void} succeed
 * @param {(message: string) => void} fail
 */
function periodic(request, succeed, fail) {
  let [timer, turn] = [0, 0];
  return async function run() {
    clearTimeout(timer);
    const mine = turn += 1;
    if (!isKnown() || document.hidden) return;
    const [begun, work] = [Date.now(), serverWork()];
    try {
      const result = await request();
      if (mine !== turn) return;
      succeed(result, begun);
    } catch (error) {
      if (mine !== turn) return;
      fail(/** @type {Error} */ (error).message);
    }
    // Poll expensive views less often.
    timer = setTimeout(run, Math.min(REFRESH_MILLIS + 20 * (serverWork() - work), MAX_REFRESH_MILLIS));
  };
}

const pollView = periodic(() => {
  const [view, parameters] = place();
  return views[view](parameters);
}, show, (message) => {
  const [view, { path }] = place();
  if (shown !== location.hash) show([path ? finder(view, path, 'Path') : ''], null);
  setLoading(false);
  noteFailure('view', message);
});

async function askStatus() {
  const status = await ask('status');
  // The server may have sent the view before it caught up, so the warning must outlast that view.
  if (status.confirmed && isInDoubt()) await pollView();
  return status;
}

// The status has its own schedule, so that a slow view cannot delay the news of an outage.
const pollStatus = periodic(askStatus, (status, requestedAt) => {
  element('summary').textContent = status.id ? `server ${status.id}` : '';
  user = identity(status.certificate);
  if (lastPage?.user === user && !location.hash) {
    history.replaceState(null, '', lastPage.hash || location.pathname);
    pollView();
  }
  lastPage = null;
  resumePanel(user);
  noteStatus(status, requestedAt);
}, (message) => noteFailure('status', message));

function poll() {
  pollView();
  pollStatus();
}

/**
 * @param {import('./elements.js').Child[]} content
 * @param {number | null} requestedAt
 */
function show(content, requestedAt) {
  const [view] = place();
  patchChildren(main, [make('div', { 'data-key': view }, content)]);
  setLoading(false);
  noteView(requestedAt);
  if (shown !== location.hash) arrive(view);
  shown = location.hash;
}

/**
 * Marks the content as that of the previous address.
 * @param {boolean} isLoading
 */
function setLoading(isLoading) {
  main.setAttribute('aria-busy', String(isLoading));
  element('loading').hidden = !isLoading;
}

/**
 * Updates the navigation bar and the title.
 * @param {string} view
 */
function arrive(view) {
  nav.hidden = element('leave').hidden = false;
  reveal();
  main.querySelector('.target')?.scrollIntoView({ block: 'center' });
  for (const link of /** @type {HTMLCollectionOf<HTMLAnchorElement>} */ (nav.children)) {
    if (link.hash === `#/${view === 'session' ? 'sessions' : view}`) {
      link.setAttribute('aria-current', 'page');
      document.title = `${link.textContent} · Quorate`;
    } else {
      link.removeAttribute('aria-current');
    }
  }
}

/** Scrolls the outline to the selected znode, if that is out of sight. */
function reveal() {
  const [pane, row] = ['.outline', '.outline [aria-current]'].map((selector) => main.querySelector(selector));
  if (!pane || !row) return;
  const offset = row.getBoundingClientRect().top - pane.getBoundingClientRect().top;
  if (offset < 0 || offset > pane.clientHeight - row.clientHeight) pane.scrollTop += offset - pane.clientHeight / 2;
}

/** @param {string} proof */
function enter(proof) {
  logIn(proof);
  login.hidden = true;
  resetFreshness('');
  poll();
}

/**
 * Shows the login form. An open form is suspended, so that a rejected credential does not lose a draft.
 * @param {string} reason
 */
function leave(reason) {
  logIn(null);
  if (user !== null) {
    lastPage = { user, hash: location.hash };
    history.replaceState(null, '', location.pathname);
  }
  user = null;
  // This discards the responses that are still in flight.
  poll();
  suspendPanel();
  setLoading(false);
  resetOutline();
  resetFreshness(reason);
  shown = null;
  main.replaceChildren();
  nav.hidden = element('leave').hidden = true;
  element('summary').textContent = '';
  login.hidden = false;
  input('password').value = '';
  input('user').focus();
}

login.addEventListener('submit', (event) => {
  event.preventDefault();
  enter(`digest ${input('user').value}:${input('password').value}`);
});
element('certificate').addEventListener('click', () => enter('x509'));
element('leave').addEventListener('click', () => {
  if (!mayDiscard()) return;
  closePanel();
  leave('');
});
element('skip').addEventListener('click', (event) => {
  // The fragment selects the view, so it must not change.
  event.preventDefault();
  main.focus();
});
addEventListener('hashchange', () => {
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
  setLoading(isKnown());
  pollView();
});
addEventListener('refresh', pollView);
addEventListener('denied', (event) => leave(/** @type {CustomEvent} */ (event).detail));
document.addEventListener('visibilitychange', poll);

if (isKnown()) poll(); else leave('');
