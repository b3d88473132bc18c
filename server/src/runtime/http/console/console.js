// The console's entry point: login, routing and periodic refresh.

import { finder, make } from './elements.js';
import { ask, isKnown, logIn } from './server.js';
import { resetOutline } from './tree.js';
import { views } from './views.js';

const [REFRESH_MILLIS, MAX_REFRESH_MILLIS] = [2000, 20_000];

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @param {string} id */
const input = (id) => /** @type {HTMLInputElement} */ (element(id));
const [main, notice, login, nav] = ['main', 'notice', 'login', 'views'].map(element);
let shown = '';
let timer = 0;
let turn = 0;

/**
 * Returns the view and the parameters in the URL fragment.
 * @returns {[string, Record<string, string>]}
 */
function place() {
  const [view, query] = location.hash.replace(/^#\/?/, '').split('?');
  return [Object.hasOwn(views, view) ? view : 'ensemble', Object.fromEntries(new URLSearchParams(query))];
}

/**
 * Renders the current view, and schedules the next refresh.
 * @param {boolean} arrived whether the user has just navigated here
 */
async function show(arrived) {
  clearTimeout(timer);
  const mine = turn += 1;
  if (!isKnown()) return;
  const [view, parameters] = place();
  const begun = Date.now();
  try {
    const content = make('div', {}, await views[view](parameters));
    if (mine !== turn) return;
    notice.textContent = '';
    main.classList.remove('old');
    // Do not re-render unchanged content, or while the user is typing or selecting.
    if (content.innerHTML !== shown && (arrived || !isBusy())) {
      replace(content);
    }
  } catch (error) {
    if (mine !== turn) return;
    notice.textContent = error instanceof Error ? error.message : String(error);
    if (!isKnown()) return leave();
    main.classList.add('old');
    if (arrived) replace(make('div', {}, parameters.path ? finder(view, parameters.path, 'Path') : ''));
  }
  if (arrived) arrive(view);
  // Poll expensive views less often.
  timer = setTimeout(show, Math.min(REFRESH_MILLIS + 20 * (Date.now() - begun), MAX_REFRESH_MILLIS), false);
}

/**
 * Updates the navigation bar, the title and the server summary.
 * @param {string} view
 */
async function arrive(view) {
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
  const { server } = await ask('ensemble').catch(() => ({ server: { id: 0 } }));
  element('summary').textContent = server.id ? `server ${server.id}` : '';
}

/** Scrolls the outline to the selected znode, if that is out of sight. */
function reveal() {
  const [pane, row] = ['.outline', '.outline [aria-current]'].map((selector) => main.querySelector(selector));
  if (!pane || !row) return;
  const offset = row.getBoundingClientRect().top - pane.getBoundingClientRect().top;
  if (offset < 0 || offset > pane.clientHeight - row.clientHeight) pane.scrollTop += offset - pane.clientHeight / 2;
}

/** Returns true if the user is clicking, editing or selecting text in the view. */
function isBusy() {
  const active = document.activeElement;
  const isTyping = active?.tagName === 'INPUT' && main.contains(active);
  return isTyping || main.querySelector('form.edit, :active') !== null || !getSelection()?.isCollapsed;
}

/**
 * Replaces the content, preserving the focus and the scroll position.
 * @param {Element} content
 */
function replace(content) {
  const places = () => /** @type {HTMLElement[]} */ ([...main.querySelectorAll('a, button, input, pre')]);
  const focused = places().indexOf(/** @type {HTMLElement} */ (document.activeElement));
  const panes = () => /** @type {HTMLElement[]} */ ([...main.querySelectorAll('[data-scroll]')]);
  const scrolled = new Map(panes().map((pane) => [pane.dataset.scroll, pane.scrollTop]));
  shown = content.innerHTML;
  main.replaceChildren(content);
  for (const pane of panes()) pane.scrollTop = scrolled.get(pane.dataset.scroll) ?? 0;
  if (focused >= 0) places()[focused]?.focus({ preventScroll: true });
}

/** @param {string} proof */
function enter(proof) {
  logIn(proof);
  login.hidden = true;
  show(true);
}

function leave() {
  logIn(null);
  // A response that is still in flight must not be shown.
  turn += 1;
  resetOutline();
  shown = '';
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
element('leave').addEventListener('click', leave);
addEventListener('hashchange', () => {
  shown = '';
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
  show(true);
});
document.addEventListener('visibilitychange', () => document.hidden ? clearTimeout(timer) : show(false));

if (isKnown()) show(true); else leave();
