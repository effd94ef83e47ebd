// A Muster client for Node.js 18 or later, without dependencies. Copy this file into your program.
// docs/guides/python-node.md shows how to use it.
//
// Locks and claims are held by leases. A connection cannot hold them safely, because Node closes the
// connection of an unread response when it collects that as garbage.
import { randomUUID } from 'node:crypto'
import { setMaxListeners } from 'node:events'
import http from 'node:http'
import https from 'node:https'
import { constants } from 'node:os'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'

const TIMEOUT = 10 // seconds for an ordinary request
const WAIT = 50 // seconds for a waiting request; many proxies close a silent connection after 60
const STALE_AFTER = 3 // seconds after which a first read settles for stale data
const REPEAT = 0.25 // seconds within which two signals count as one; timeout(1) sends two

/** @typedef {{ token: string, revision: number, lease: string, ttl: number }} Grant */
/** @typedef {{ instances: { endpoints?: { name?: string, addr: string, port: number }[] }[] }} Service */
/** @typedef {{ body?: unknown, timeout?: number, signal?: AbortSignal }} RequestOptions */
/**
 * The state of a key. The value is undefined if the key does not exist, which is never stale.
 * @typedef {{ value: Buffer | undefined, stale: boolean }} Setting
 */

/** A failed request. The status is 0 if there was no response. */
export class MusterError extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message)
    this.status = status
    this.transient = [0, 408, 429, 502, 503, 504].includes(status)
  }
}

/** A lock or claim may now belong to another program. */
export class Lost extends Error {}

/** The client was stopped while it waited. */
export class Stopped extends Error {}

/** A lock or claim. Pass its token to resources that must reject earlier holders. */
export class Hold {
  #lost = new AbortController()
  #deadline = Infinity
  /** @type {NodeJS.Timeout | undefined} */
  #timer

  /** @param {Grant} grant */
  constructor(grant) {
    this.token = grant.token
    /** The token as a number. */
    this.revision = grant.revision
    this.lease = grant.lease
    this.ttl = grant.ttl
    /** Aborted when it is no longer safe to act. */
    this.signal = this.#lost.signal
  }

  /** Reads the clock, because no timer fires while the program is busy or suspended. */
  held() {
    if (now() >= this.#deadline) this.end()
    return !this.signal.aborted
  }

  /** Throws Lost unless it is safe to act. Call it before each step of the work. */
  check() {
    if (!this.held()) throw this.signal.reason
  }

  /** @param {number} deadline */
  extend(deadline) {
    if (!this.held()) return // a loss is final
    clearTimeout(this.#timer)
    this.#deadline = deadline
    this.#timer = setTimeout(() => this.end(), (deadline - now()) * 1000)
  }

  end() {
    clearTimeout(this.#timer)
    this.#lost.abort(new Lost(`the lease ${this.lease} has ended, or could not be renewed in time`))
  }
}

/** A claimed item of a queue. It can be delivered more than once. */
export class Item extends Hold {
  /** @param {Grant & { id: string, attempt: number, value?: string, value_base64?: string }} grant */
  constructor(grant) {
    super(grant)
    this.id = grant.id
    this.attempt = grant.attempt
    this.value = grant.value_base64 ? Buffer.from(grant.value_base64, 'base64') : Buffer.from(grant.value ?? '')
  }
}

/** A client of a member or of this host's agent. */
export class Client {
  #stop = new AbortController()
  #login
  #handlers = 0
  #finished = new AbortController() // aborted when the last handler has returned after stop
  /** @type {Map<string, Service>} */
  #found = new Map()

  /**
   * The options default to environment variables:
   *
   *     url      MUSTER          a member, or the agent's http-listen
   *     keysUrl  MUSTER_KEYS     the agent's etcd-listen; by default url, with port 2379 in place of 8521
   *     login    MUSTERCTL_USER  NAME:PASSWORD; programs with local roles need none
   *
   * @param {{ url?: string, keysUrl?: string, login?: string }} options
   */
  constructor({ url = process.env.MUSTER, keysUrl = process.env.MUSTER_KEYS, login = process.env.MUSTERCTL_USER } = {}) {
    this.url = url || 'http://127.0.0.1:2379'
    this.keysUrl = keysUrl || this.url.replace(':8521', ':2379')
    if (![this.url, this.keysUrl].every((u) => /^https?:\/\//.test(u))) {
      throw new TypeError("Muster's URLs must begin with http:// or https://")
    }

    this.#login = login && !login.includes(':') ? `${login}:${process.env.MUSTERCTL_PASSWORD ?? ''}` : login
    /** Aborted by stop. */
    this.stopped = this.#stop.signal
    setMaxListeners(0, this.stopped, this.#finished.signal)
  }

  /** Lets running handlers finish. Then work and watch return, and other waiting calls throw Stopped. */
  stop() {
    this.#stop.abort(new Stopped('the client was stopped'))
    if (this.#handlers === 0) this.#finished.abort(this.stopped.reason)
  }

  /** Calls stop on SIGINT or SIGTERM. A second signal ends the program. */
  stopOnSignal() {
    let first = Infinity
    /** @param {NodeJS.Signals} signal */
    const handle = (signal) => {
      first = Math.min(first, now())
      if (now() - first > REPEAT) process.exit(128 + constants.signals[signal])
      this.stop()
    }
    process.on('SIGINT', handle).on('SIGTERM', handle)
  }

  /** Waits continue while a handler runs, even one whose claim arrived with the stop. */
  get #interruption() {
    return this.#handlers > 0 && this.#finished.signal.aborted ? undefined : this.#finished.signal
  }

  /**
   * Sends one request to any route of /v1/openapi.json. A body other than a Buffer is sent as JSON.
   * @param {string} method @param {string} path @param {RequestOptions} options
   */
  request(method, path, options = {}) {
    return this.#send(method, path, options, async (response) => JSON.parse((await text(response)) || 'null'))
  }

  /**
   * Returns HOST:PORT of each instance that gets traffic. During an outage, they may be outdated.
   * @param {string} service
   */
  async lookup(service, port = '') {
    const ask = async () => this.#found.set(service, await this.request('GET', `/v1/services/${quote(service)}`))
    if (!this.#found.has(service)) await this.#retry(ask, 2 * TIMEOUT)
    else {
      // A late answer serves the next lookup.
      await Promise.race([ask(), delay(STALE_AFTER * 1000, undefined, { ref: false })]).catch((error) => {
        if (!isTransient(error)) throw error
      })
    }

    return (this.#found.get(service)?.instances ?? [])
      .flatMap((instance) => instance.endpoints?.find((e) => !port || e.name === port) ?? [])
      .map((e) => (e.addr.includes(':') ? `[${e.addr}]:${e.port}` : `${e.addr}:${e.port}`))
  }

  /**
   * Keeps an instance registered until the returned function is called. It does not wait for an outage to end.
   * @param {string} service @param {string} instance @param {string} addr @param {number} port
   * @param {Record<string, unknown>} fields
   */
  async register(service, instance, addr, port, fields = {}) {
    const path = `/v1/services/${quote(service)}/instances/${quote(instance)}`
    const body = { endpoints: [{ name: 'http', addr, port }], ...fields }
    /** @type {{ lease: string, renew_every: number } | undefined} */
    let grant

    const refresh = async (first = false) => {
      try {
        if (grant) await this.request('POST', `/v1/leases/${grant.lease}/renew`)
        else grant = await this.request('PUT', path, { body, timeout: first ? STALE_AFTER : TIMEOUT })
        return Number(grant?.renew_every)
      } catch (error) {
        if (first && !isTransient(error)) throw error
        // After 409, another program has the ID. Registering again would take it away.
        if (statusOf(error) === 404) grant = undefined
        warn(`registration of ${service}: ${error}`)
        return pause()
      }
    }

    const done = new AbortController()
    const refreshing = repeat(await refresh(true), refresh, done.signal)
    return async () => {
      done.abort()
      await refreshing
      if (grant) await this.#release(`/v1/leases/${grant.lease}`)
    }
  }

  /**
   * Yields the key's state, and then the latest one after each change, through any outage.
   * @param {string} key
   * @returns {AsyncGenerator<Setting, void>}
   */
  async *watch(key, { allowStale = true } = {}) {
    /** @type {{ value?: string, stale: boolean } | undefined} */
    let last
    const began = now()

    const read = async () => {
      if (!allowStale || last) return this.#read(key, false, TIMEOUT)
      if (now() - began < STALE_AFTER) return this.#read(key, false, STALE_AFTER)
      const found = await this.#read(key, true, TIMEOUT).catch(() => undefined)
      return found?.value === undefined ? this.#read(key, false, TIMEOUT) : found
    }

    while (!this.#interruption?.aborted) {
      const found = await this.#retry(read).catch(ignoreStop)
      if (!found) return
      if (found.value !== last?.value || found.stale !== last?.stale) {
        last = found
        yield { value: found.value === undefined ? undefined : Buffer.from(found.value, 'base64'), stale: found.stale }
      }
      if (!found.stale) await this.#awaitChange(key, found.revision)
    }
  }

  /**
   * Waits for a lock, and holds it while job runs. Throws Lost if it was lost meanwhile.
   * @template T
   * @param {string} name @param {(hold: Hold) => T | Promise<T>} job
   * @returns {Promise<T>}
   */
  async lock(name, job, { ttl = 30 } = {}) {
    const path = `/v1/locks/${quote(name)}`
    const hold = await this.#acquire(path, ttl)
    let result, status
    try {
      result = await job(hold)
      hold.check()
    } finally {
      hold.end()
      status = await this.#release(`${path}?lease=${hold.lease}`)
    }
    if (status === 404) throw new Lost(`the lock ${name} was taken away`)
    return result
  }

  /**
   * Adds one item to a queue, even if it must repeat the request, and returns its ID.
   * @param {string} queue @param {string | Uint8Array} value
   * @returns {Promise<string>}
   */
  async put(queue, value) {
    const path = `/v1/queues/${quote(queue)}/items?dedup_id=${randomUUID()}`
    return (await this.#retry(() => this.request('POST', path, { body: Buffer.from(value) }), WAIT)).id
  }

  /**
   * Calls handle for each item until stop is called. After an exception, the item is retried later.
   * @param {string} queue @param {(item: Item) => unknown} handle
   */
  async work(queue, handle, { ttl = 30 } = {}) {
    const path = `/v1/queues/${quote(queue)}`
    try {
      while (!this.stopped.aborted) {
        const grant = await this.#waitFor(`${path}/claim?ttl=${ttl}`, WAIT, this.stopped)
        if (grant) await this.#process(`${path}/items/${grant.id}`, new Item(grant), handle)
      }
    } catch (error) {
      ignoreStop(error)
    }
  }

  /** @param {string} path @param {Item} item @param {(item: Item) => unknown} handle */
  async #process(path, item, handle) {
    if (!(await this.#keep(path, item))) return
    let verdict = `${path}/ack?lease=${item.lease}`
    this.#handlers++
    try {
      await handle(item)
    } catch (error) {
      warn(`item ${item.id}, attempt ${item.attempt}: ${error}`)
      verdict = `${path}/nack?${new URLSearchParams({ lease: item.lease, reason: String(error).slice(0, 500) })}`
    }

    try {
      await this.#retry(() => this.request('POST', verdict), WAIT)
    } catch (error) {
      warn(`item ${item.id} may be delivered again: ${error}`)
    }
    item.end()
    this.#handlers--
    if (this.stopped.aborted) this.stop()
  }

  /** @param {string} path @param {number} ttl */
  async #acquire(path, ttl) {
    // The first answer names a key of another name that is in the way.
    for (let wait = 0; ; wait = WAIT) {
      try {
        const hold = new Hold(await this.#waitFor(`${path}?ttl=${ttl}`, wait))
        if (await this.#keep(path, hold)) return hold
      } catch (error) {
        if (statusOf(error) !== 409 || String(error).includes('unrelated key')) throw error
        if (String(error).includes('behind key')) warn(String(error))
      }
    }
  }

  /** @param {string} path @param {number} wait */
  #waitFor(path, wait, signal = this.#interruption) {
    const options = { timeout: wait + TIMEOUT, signal: wait > 0 ? signal : undefined }
    return this.#retry(() =>
      this.request('POST', `${path}&wait=${wait}`, options).catch((error) => {
        throw options.signal?.reason ?? error
      }),
    )
  }

  /**
   * Renews a hold now and until it ends, and reports whether it is held. The grant gives no deadline,
   * because its request has waited for an unknown time.
   * @param {string} path @param {Hold} hold
   */
  async #keep(path, hold) {
    const renew = async () => {
      const sent = now() // the response may be late
      const renewal = await this.request('POST', `${path}/renew?lease=${hold.lease}`, { timeout: hold.ttl / 3 })
      hold.extend(sent + renewal.safe_for)
      return hold.ttl / 4
    }
    /** @param {unknown} error */
    const failed = (error) => {
      if (!isTransient(error)) hold.end()
      return pause()
    }

    try {
      void repeat(await this.#retry(renew), () => renew().catch(failed), hold.signal)
      return hold.held()
    } catch (error) {
      if (statusOf(error) !== 404) throw error
      return false
    }
  }

  /** @param {string} path */
  async #release(path) {
    try {
      await this.request('DELETE', path)
      return 204
    } catch (error) {
      warn(`DELETE ${path}: ${error}`) // the lease expires by itself
      return statusOf(error)
    }
  }

  /** @param {string} key @param {boolean} stale @param {number} timeout */
  async #read(key, stale, timeout) {
    const body = { key: encode(key), serializable: stale }
    /** @type {{ header: { revision: string }, kvs?: [{ value?: string }] }} */
    const found = await this.request('POST', '/v3/kv/range', { body, timeout, signal: this.#interruption })
    return { value: found.kvs && (found.kvs[0].value ?? ''), stale, revision: BigInt(found.header.revision) }
  }

  /**
   * Returns when the key may have changed. Reading it again also covers compactions and restores.
   * @param {string} key @param {bigint} revision
   */
  async #awaitChange(key, revision) {
    const body = { create_request: { key: encode(key), start_revision: String(revision + 1n) } }
    const changed = this.#send('POST', '/v3/watch', { body, timeout: WAIT, signal: this.#interruption }, async (response) => {
      let received = ''
      for await (const chunk of response) {
        received += chunk
        if (/"(events|canceled)":/.test(received)) break
      }
      return received.includes('"events":')
    })
    if (!(await changed.catch(() => false))) await sleep(pause(), this.#interruption)
  }

  /**
   * Repeats a call through an outage: for limit seconds if that is set, and otherwise until stop.
   * @template T
   * @param {() => Promise<T>} call @param {number} [limit]
   */
  async #retry(call, limit) {
    const began = now()
    for (let warned = false; ; warned = true) {
      try {
        return await call()
      } catch (error) {
        if (!isTransient(error) || (limit && now() - began > limit)) throw error
        if (!limit) this.#interruption?.throwIfAborted()
        if (!warned) warn(`${error}; trying again`)
      }
      await sleep(pause())
    }
  }

  /**
   * @template T
   * @param {string} method @param {string} path @param {RequestOptions} options
   * @param {(response: http.IncomingMessage) => Promise<T>} read
   */
  async #send(method, path, { body, timeout = TIMEOUT, signal }, read) {
    const url = new URL(path, path.startsWith('/v3/') ? this.keysUrl : this.url)
    const request = (url.protocol === 'https:' ? https : http).request(url, { method, signal, auth: this.#login, agent: false })
    const timer = setTimeout(() => request.destroy(new Error('timed out')), timeout * 1000)
    try {
      /** @type {http.IncomingMessage} */
      const response = await new Promise((resolve, reject) => {
        request.on('response', resolve).on('error', reject)
        request.end(Buffer.isBuffer(body) ? body : JSON.stringify(body))
      })
      const status = response.statusCode ?? 0
      if (status >= 300) throw new MusterError(status, (await text(response)).trim())
      return await read(response)
    } catch (error) {
      throw error instanceof MusterError ? error : new MusterError(0, `${url.host}: ${error}`)
    } finally {
      clearTimeout(timer)
      request.destroy()
    }
  }
}

/**
 * Calls step until the signal is aborted. Each call returns the seconds before the next.
 * @param {number} seconds @param {() => Promise<number>} step @param {AbortSignal} signal
 */
async function repeat(seconds, step, signal) {
  while (await sleep(seconds, signal)) seconds = await step()
}

/** @param {unknown} error @returns {undefined} */
function ignoreStop(error) {
  if (!(error instanceof Stopped)) throw error
}

/** @param {number} seconds @param {AbortSignal} [signal] */
const sleep = (seconds, signal) => delay(seconds * 1000, true, { signal }).catch(() => false)
/** @param {unknown} error */
const statusOf = (error) => (error instanceof MusterError ? error.status : 0)
/** @param {unknown} error */
const isTransient = (error) => error instanceof MusterError && error.transient
/** @param {string} message */
const warn = (message) => console.warn('muster:', message)
/** @param {string} key */
const encode = (key) => Buffer.from(key).toString('base64')
const quote = encodeURIComponent
const now = () => performance.now() / 1000
const pause = () => 0.5 + Math.random()
