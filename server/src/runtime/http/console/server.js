// Authenticated requests to the console's data API.

let credential = sessionStorage.getItem('credential');
let writes = 0;

/** Returns the number of writes that this page has sent. */
export const writeCount = () => writes;

/** Returns whether a user is logged in. */
export const isKnown = () => credential !== null;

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
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value) query.set(name, value);
  }
  // Header values are bytes, so encode the credential as UTF-8.
  const proof = String.fromCharCode(...new TextEncoder().encode(credential ?? ''));
  try {
    const url = `/console/data/${what}?${query}`;
    return await fetch(url, { ...options, headers: { Authorization: proof } });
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
  const response = await send(what, parameters, {});
  if (response.status === 401 || response.status === 403) {
    logIn(null);
    throw new Error(response.status === 401 ? 'Authentication failed: the server does not accept this credential.'
      : 'Access denied: the password is wrong, or the ACL of / does not explicitly grant you all permissions.');
  }
  if (response.status === 404) return null;
  if (!response.ok) throw new Error(`Request failed with HTTP status ${response.status}.`);
  return response.json();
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

/**
 * Creates, sets or deletes a znode. Throws an error with a user-facing message.
 * @param {'POST' | 'PUT' | 'DELETE'} method
 * @param {Record<string, string | undefined>} parameters
 * @param {string} [data]
 */
export async function change(method, parameters, data) {
  const response = await send('znode', parameters, { method, body: data });
  writes += 1;
  if (!response.ok) {
    const why = (await response.text()).trim();
    throw new Error(`Failed to write ${parameters.path}: ${why || response.status}`);
  }
}

/**
 * Ends a session. Throws an error with a user-facing message.
 * @param {string} session
 */
export async function closeSession(session) {
  const response = await send('session', { session }, { method: 'DELETE' });
  writes += 1;
  if (!response.ok) {
    const { error } = await response.json().catch(() => ({ error: `HTTP status ${response.status}` }));
    throw new Error(`Failed to close the session: ${error}`);
  }
}
