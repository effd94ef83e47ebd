// What a page shows is in the URL's fragment, as #/keys?key=greeting, so every view can be linked to.
import { signal } from '@preact/signals'

export type Params = Record<string, string | number | undefined>

/** The code of the login URL that was opened, until it is spent. */
export const loginCode = signal('')

let lastHash = '#/'

/** Moves the code of a login URL out of the address bar and the tab's history, and returns to the previous view. */
function takeLoginCode(previous: string) {
  const code = /^#login=(.+)/.exec(location.hash)?.[1]
  if (!code) return
  history.replaceState(null, '', previous)
  loginCode.value = code
}

function current(): { page: string; params: Record<string, string | undefined> } {
  takeLoginCode(lastHash)
  lastHash = location.hash || '#/'
  const [, page, query] = /^#?\/?([^?]*)(.*)$/s.exec(location.hash)!
  const params: Record<string, string | undefined> = Object.fromEntries(new URLSearchParams(query))
  return { page: page || 'overview', params }
}

export const route = signal(current())
addEventListener('hashchange', () => (route.value = current()))

export function link(page: string, params: Params = {}) {
  const query = new URLSearchParams(Object.entries(params).flatMap(([name, value]) => (value ? [[name, String(value)]] : [])))
  return `#/${page}${query.size ? '?' : ''}${String(query).replaceAll('%2F', '/')}`
}

/** A link to the current view with some parameters changed. */
export const here = (changes: Params) => link(route.value.page, { ...route.value.params, ...changes })

export function go(to: string) {
  location.hash = to
  route.value = current()
}

/** Changes parameters without a new entry in the browser's history. */
export function adjust(changes: Params) {
  history.replaceState(null, '', here(changes))
  route.value = current()
}
