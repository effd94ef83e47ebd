// The login token. It is stored in sessionStorage, so it survives a reload and ends with the tab.
// It is never put in a cookie or a URL, and the password is never stored.
import { effect, signal } from '@preact/signals'

// A proxy may serve several clusters under different paths of one origin.
const storageKey = `muster.token:${location.pathname.replace(/index\.html$/, '')}`

const byUrlKey = `${storageKey}:by-url`

/** Whether the tab's last login came from a login URL, so that its user may have no password. It outlasts the token. */
export const byUrl = signal(false)

let token = ''
try {
  token = sessionStorage.getItem(storageKey) ?? ''
  byUrl.value = sessionStorage.getItem(byUrlKey) !== null
} catch {
  // The browser forbids storage, so a login lasts only until the page is reloaded.
}

export const getToken = () => token

/** Replaces the token. The empty string deletes it. */
export function setToken(next: string) {
  token = next
  store(storageKey, next)
}

effect(() => store(byUrlKey, byUrl.value ? 'yes' : ''))

function store(key: string, value: string) {
  try {
    if (value) sessionStorage.setItem(key, value)
    else sessionStorage.removeItem(key)
  } catch {
    // As above, the value stays in memory.
  }
}
