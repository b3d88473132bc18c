// Authenticated requests to the console's data API.

/** The timeouts in milliseconds. The status is cheap, and the server waits at most 2 s for its leader. */
const [STATUS_TIMEOUT, TIMEOUT] = [5000, 20_000];

/** The server accepts 16 KiB for the address and the headers of a request. */
const MAX_QUERY_BYTES = 12 * 1024;

/** A request cannot be sent, because its path or filter does not fit into an address. */
export class TooLong extends Error {}

let credential = sessionStorage.getItem('credential');
let work = 0;

/** Returns the milliseconds that the server has worked for this page. Its waits for other members do not count. */
export const serverWork = () => work;

/** Returns whether a user is logged in. */
export const isKnown = () => credential !== null;

/**
 * Returns a text that differs between users. A name would not do, because each password gives it another identity.
 * @param {string | null} certificate the subject that the server has seen
 */
export const identity = (certificate) => JSON.stringify([credential, certificate]);

/** @param {string | null} proof such as `digest USER:PASSWORD` */
export function logIn(proof) {
  credential = proof;
  if (proof === null) sessionStorage.removeItem('credential');
  else sessionStorage.setItem('credential', proof);
}

/**
 * @param {string} what
 * @param {Record<string, string | undefined>} parameters
 * @param {RequestInit} options
 */
async function send(what, parameters, options) {
  // A view may still be loading when the login ends. The rejection of its next request would reset the login form.
  if (credential === null) throw new Error('You are not logged in.');
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value) query.set(name, value);
  }
  if (String(query).length > MAX_QUERY_BYTES) throw new TooLong('The path is too long for the console. Use quorate-cli for this znode.');
  // Header values are bytes, so encode the credential as UTF-8.
  const proof = String.fromCharCode(...new TextEncoder().encode(credential));
  const signal = AbortSignal.timeout(what === 'status' ? STATUS_TIMEOUT : TIMEOUT);
  try {
    const response = await fetch(`/console/data/${what}?${query}`, { ...options, signal, headers: { Authorization: proof } });
    work += Number(response.headers.get('Server-Timing')?.split('dur=')[1] ?? 0);
    return { ok: response.ok, status: response.status, text: await response.text() };
  } catch {
    throw new Error(options.method ? 'The server did not respond, so the change may or may not have been applied.'
      : 'The server is not responding. Retrying…');
  }
}

/**
 * Fetches a resource, or returns `null` if it does not exist. Throws an error with a user-facing message.
 * @param {string} what
 * @param {Record<string, string | undefined>} [parameters]
 * @returns {Promise<any>}
 */
export async function askIfExists(what, parameters = {}) {
  const used = credential;
  const response = await send(what, parameters, {});
  if (response.status === 401 || response.status === 403) {
    const detail = response.status === 401 ? 'Authentication failed: the server does not accept this credential.'
      : 'Access denied: the password is wrong, or the ACL of / does not explicitly grant you all permissions.';
    // A late response must not end the next login.
    if (credential === used) dispatchEvent(new CustomEvent('denied', { detail }));
    throw new Error(detail);
  }
  if (response.status === 404) return null;
  if (!response.ok) throw new Error(`Request failed with HTTP status ${response.status}.`);
  return JSON.parse(response.text);
}

/**
 * Like `askIfExists`, but a missing znode is an error.
 * @param {string} what
 * @param {Record<string, string | undefined>} [parameters]
 * @returns {Promise<any>}
 */
export async function ask(what, parameters) {
  const found = await askIfExists(what, parameters);
  if (found === null) throw new Error('The znode does not exist.');
  return found;
}

/** The server has rejected a write because of the state of the znode. */
export class Conflict extends Error {}

/**
 * Creates, sets or deletes a znode. Throws an error with a user-facing message.
 * @param {'POST' | 'PUT' | 'DELETE'} method
 * @param {Record<string, string | undefined>} parameters
 * @param {string} [data]
 */
export async function change(method, parameters, data) {
  const { ok, status, text } = await send('znode', parameters, { method, body: data });
  if (ok) return;
  const message = `Failed to write ${parameters.path}: ${text.trim() || status}`;
  throw status === 409 ? new Conflict(message) : new Error(message);
}

/**
 * Ends a session. Throws an error with a user-facing message.
 * @param {string} session
 */
export async function closeSession(session) {
  const { ok, status, text } = await send('session', { session }, { method: 'DELETE' });
  if (ok) return;
  throw new Error(`Failed to close the session: ${text.startsWith('{') ? JSON.parse(text).error : `HTTP status ${status}`}`);
}
