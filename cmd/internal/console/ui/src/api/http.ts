// Every request of the console passes through here.
import { signal } from '@preact/signals'
import { say, t } from '../lib/i18n'
import { withLocalTimes } from '../lib/localTime'
import { type Bytes, encode, hex } from '../lib/text'
import { limitedLogin } from './connection'
import { getToken, setToken } from './token'

/** The member wants a new login. */
export const expired = signal(false)

/** Counts this page's writes. */
export const writes = signal(0)

const patience = 15_000

export class Refusal extends Error {
  /** The status is HTTP's, or 0 if there was no answer. */
  constructor(
    message: string,
    readonly status: number,
  ) {
    super(message)
  }
}

export const hasStatus = (error: unknown, ...statuses: number[]) => error instanceof Refusal && statuses.includes(error.status)

/** Whether the same request may succeed later. */
export const isPassing = (error: Error) => hasStatus(error, 0, 401, 429, 500, 502, 503, 504)

export const noAnswer = () => new Refusal(t('The member does not answer. Check that it runs and that the network reaches it.'), 0)

/** Words the common refusals for people, and notices that a login has ended. etcd's API tells these by their text. */
export function refusal(said: string, status: number) {
  if (said.includes('etcdserver: authentication failed')) return new Refusal(t('The user name or the password is wrong.'), 400)
  if (status === 401 || /etcdserver: (invalid auth token|user name is empty|revision of auth store is old)/.test(said)) {
    setToken('')
    expired.value = true
    return new Refusal(t('Log in to continue.'), 401)
  }
  if (said.includes('permission denied'))
    return new Refusal(t('Your roles do not allow this. Ask an administrator for the permission.'), 403)
  if (said.includes('has been compacted')) return new Refusal(t('This revision has been compacted. Choose a later one.'), 410)
  return new Refusal(said.replace(/^etcdserver: /, ''), status)
}

function reasonIn(body: string): string {
  try {
    const { error, message, kind, args } = JSON.parse(body)
    if (kind === 'refused.password') return 'etcdserver: authentication failed'
    return kind ? say({ kind, args, text: error }) : withLocalTimes(message ?? error.message ?? error)
  } catch {
    return body.trim()
  }
}

/** The routes that accept the token of a limited login. The others would answer as if the login had expired. */
const limitedRoutes = /^GET \/(console|v1\/(inspect|services|nodes|datacenters))\b/

export async function send(method: string, path: string, body: unknown, signal: AbortSignal) {
  const token = getToken()
  if (token && limitedLogin.value && !limitedRoutes.test(`${method} ${path}`))
    throw new Refusal(t('This is not available, because you logged in while the member had no quorum or before it restarted.'), 403)
  const headers = new Headers(token ? { Authorization: token } : {})
  if (body) headers.set('Content-Type', 'application/json')
  const content = body instanceof Blob ? body : JSON.stringify(body)
  // The URL is relative, for proxies that serve the member below a path.
  const answer = await fetch('..' + path, { method, headers, body: content, signal, cache: 'no-store' }).catch(() => {
    throw noAnswer()
  })
  // A refusal of an earlier token must not end the present login.
  if (!answer.ok && token !== getToken()) throw new Refusal(t('Log in to continue.'), 401)
  if (!answer.ok) throw refusal(reasonIn(await answer.text()), answer.status)
  return answer
}

export async function call<T>(method: string, path: string, body?: unknown, signal?: AbortSignal, wait = patience): Promise<T> {
  const timeout = AbortSignal.timeout(wait)
  const answer = await send(method, path, body, signal ? AbortSignal.any([signal, timeout]) : timeout)
  const text = await answer.text().catch(() => {
    throw noAnswer()
  })
  return JSON.parse(text || '{}')
}

export type Query = Record<string, string | number | boolean | Bytes | undefined>

/** Adds the parameters that have a value. Bytes need not be UTF-8. */
export function withQuery(path: string, query: Query) {
  const escape = (byte: number) => (/[\w./-]/.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : `%${hex(byte)}`)
  const pairs = Object.entries(query).flatMap(([name, value]) => {
    const bytes = value instanceof Uint8Array ? value : encode(String(value || ''))
    return bytes.length ? [`${name}=${Array.from(bytes, escape).join('')}`] : []
  })
  return pairs.length ? `${path}?${pairs.join('&')}` : path
}

export const get = <T>(path: string, query: Query, signal?: AbortSignal) => call<T>('GET', withQuery(path, query), undefined, signal)
