// Requests to the console's API, and the token that authorises them.

const TOKEN = 'quorate-token';
/** Longer than the server's long polls and its own timeouts. */
const TIMEOUT_MS = 45_000;

export class ApiError extends Error {
  /** `status` is the HTTP status, or 0 if there was no response. */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export const hasToken = () => Boolean(sessionStorage.getItem(TOKEN));
export const setToken = (token) => sessionStorage.setItem(TOKEN, encodeURIComponent(token));

/** Moves a token out of the address bar, where screenshots and bookmarks would keep it. Returns whether there was one. */
export function takeTokenFromUrl() {
  const token = new URLSearchParams(location.hash.slice(1)).get('token');
  if (token === null) return false;
  setToken(token);
  history.replaceState(null, '', location.pathname);
  return true;
}

async function request(path, { signal, headers, ...options }) {
  const timeout = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(`api/${path}`, {
    ...options,
    cache: 'no-store',
    headers: { ...headers, Authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` },
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  }).catch(() => {
    throw new ApiError(0, 'The console does not answer. Check that it is still running.');
  });
  if (response.ok) return response;
  const body = await response.json().catch(() => null);
  throw new ApiError(response.status, body?.message ?? `The console answered with HTTP status ${response.status}.`);
}

function withQuery(path, query) {
  const given = Object.entries(query).filter(([, value]) => value != null);
  return given.length ? `${path}?${new URLSearchParams(given)}` : path;
}

export const get = async (path, query, signal) => (await request(withQuery(path, query), { signal })).json();
export const getFile = async (path, query) => (await request(withQuery(path, query), {})).blob();

export async function post(path, body) {
  const isFile = body instanceof Blob;
  const response = await request(path, {
    method: 'POST',
    headers: { 'Content-Type': isFile ? 'application/octet-stream' : 'application/json' },
    body: isFile ? body : JSON.stringify(body),
  });
  return response.json();
}

/** Repeats `step` with pauses until `signal` aborts. A hidden tab causes no load. */
export async function poll(signal, pauseMs, step, onError) {
  while (!signal.aborted) {
    try {
      if (!document.hidden) await step();
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError) onError(error);
      else reportError(error);
    }
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
