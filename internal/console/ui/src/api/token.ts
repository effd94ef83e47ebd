// The login token. It is stored in sessionStorage, so it survives a reload and ends with the tab.
// It is never put in a cookie or a URL, and the password is never stored.

// A proxy may serve several clusters under different paths of one origin.
const storageKey = `muster.token:${location.pathname.replace(/index\.html$/, '')}`

let token = ''
try {
  token = sessionStorage.getItem(storageKey) ?? ''
} catch {
  // The browser forbids storage, so a login lasts only until the page is reloaded.
}

export const getToken = () => token

/** Replaces the token. The empty string deletes it. */
export function setToken(next: string) {
  token = next
  try {
    if (next) sessionStorage.setItem(storageKey, next)
    else sessionStorage.removeItem(storageKey)
  } catch {
    // As above, the token stays in memory.
  }
}
