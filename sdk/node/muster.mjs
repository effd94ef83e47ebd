// A Muster client for Node.js 26 or later, without dependencies. Install it, or copy this file.
// docs/guides/python-node.md shows how to use it.
//
// Locks and claims are held by leases. A connection cannot hold them safely, because Node closes the
// connection of an unread response when it collects that as garbage.
import cluster from 'node:cluster'
import { randomUUID } from 'node:crypto'
import { once, setMaxListeners } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import http from 'node:http'
import https from 'node:https'
import net from 'node:net'
import { constants, hostname } from 'node:os'
import { basename } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import tls from 'node:tls'
import { Worker } from 'node:worker_threads'

const TIMEOUT = 10 // seconds for an ordinary request
const WAIT = 50 // seconds for a waiting request; many proxies close a silent connection after 60
const STALE_AFTER = 3 // seconds after which a first read settles for stale data
const REPEAT = 0.25 // seconds within which two signals count as one; timeout(1) sends two
const RELEASE_WAIT = 8 // seconds for which a release delays its caller; supervisors kill after 10
const RELEASE_LIMIT = 600 // seconds for which it then continues in the background; leases outlast an outage
const VERIFY_EVERY = 3 // seconds between requests that verify that the agent still has a registration
const CHECK_EVERY = 2 // seconds between a program's checks of its own port, and their timeout
const DNS_TTL = 5 // seconds for which resolvers keep an answer, unless the service has a longer TTL
const TURN_EVERY = 0.25 // seconds between the attempts of all of a client's refused watches and waiting calls
const ROOM_AFTER = 2 // seconds without a refusal after which they no longer take turns
const NO_PRESENCE = 60 // seconds between requests for presence at a server that refuses them
const REPORT_TTL = 10 // seconds after which a rollout notices that a reader has crashed
const EXIT_WAIT = 3 // seconds for which a final report may delay an exit
const MAX_SILENCE = 30 // seconds after which a subscription reconnects; the server sends a line every 10
const MAX_AGE = 30 // seconds for which a connection is reused, so that changes of DNS and certificates take effect
const MAX_IDLE = 16 // idle connections of all of a process's clients
const PROBE_WAIT = 1 // seconds in which the server must respond on an idle connection
const AGENT_WAIT = 1 // seconds for which a hung agent keeps a client from the default port
const DEFAULT_URL = 'http://127.0.0.1:2379'
const CONFIG_ROOT = '_muster/config/'
const NEEDS_BODY = /^\/v3\/kv\/|^\/v1\/(topics\/[^/?]+|queues\/[^/?]+\/items)(\?|$)/ // no effect without the body

/** The errors of requests that failed before they had a connection. @type {WeakSet<MusterError>} */
const unsent = new WeakSet()

/** The signals whose requests and sleeps do not keep the program running. @type {WeakSet<AbortSignal>} */
const background = new WeakSet()

/** The endpoints that have been reported as silent, until they respond. @type {Set<string>} */
const silent = new Set()

/** The readers of settings that have not left. @type {Set<ConfigReader>} */
const readers = new Set()

/** This process's registrations, through any client. @type {Set<Registration>} */
const registrations = new Set()

/** @typedef {{ token: string, revision: number, lease: string, ttl: number }} Grant */
/** @typedef {{ instances: { endpoints?: { name?: string, addr: string, port: number }[] }[] }} Service */
/** @typedef {{ body?: unknown, timeout?: number, signal?: AbortSignal }} RequestOptions */
/**
 * The state of a key. The value is undefined if the key does not exist, which is never stale.
 * @typedef {{ value: Buffer | undefined, stale: boolean }} Setting
 */

/**
 * A message of a topic. Its sequence number starts at 1.
 * @typedef {{ seq: number, value: Buffer }} Message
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

/** A message may have been published. Publishing it again may deliver it twice. */
export class UnknownOutcome extends MusterError {
  transient = false
}

/** A lock or claim may now belong to another program. */
export class Lost extends Error {}

/** A handler of work throws this if another attempt cannot help. The item becomes a dead letter at once. */
export class PermanentError extends Error {
  name = 'PermanentError'
}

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
    /** Aborted when it is no longer safe to act. @type {AbortSignal} */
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
    this.#timer = setTimeout(() => this.end(), millis(deadline - now()))
  }

  end() {
    clearTimeout(this.#timer)
    const lease = this.lease.padStart(16, '0')
    this.#lost.abort(new Lost(`the lease ${lease} has ended, or could not be renewed in time`))
  }
}

/** A claimed item of a queue. It can be delivered more than once. */
export class Item extends Hold {
  /** @param {Grant & { id: string, attempt: number, value?: string, value_base64?: string }} grant */
  constructor(grant) {
    super(grant)
    this.id = grant.id
    this.attempt = grant.attempt
    this.value = decodeValue(grant)
  }
}

/** A client of a member or of this host's agent. */
export class Client {
  #stop = new AbortController()
  #login
  #tls
  #ca
  #trust
  #findsAgent
  #servedAtPort = false
  #lateReleases = 0
  #refusedAt = -Infinity
  #nextTurn = 0
  #handlers = 0
  #finished = new AbortController() // aborted when the last handler has returned after stop
  /** @type {Map<string, Service>} */
  #found = new Map()

  /**
   * The options default to environment variables:
   *
   *     url      MUSTER            a member, or the agent's http-listen, which may be unix:PATH
   *     keysUrl  MUSTER_KEYS       the agent's etcd-listen; by default url, with port 2379 in place of 8521
   *     login    MUSTERCTL_USER    NAME:PASSWORD; programs with local roles need none
   *     ca       MUSTERCTL_CACERT  a PEM file; the option replaces the default CAs, and the variable adds to them
   *
   * Without a URL or login, the client uses the socket of this host's agent if its Unix user has a grant there, and
   * otherwise 127.0.0.1:2379. Once either has served the client, it never changes to the other.
   *
   * @param {{ url?: string, keysUrl?: string, login?: string, ca?: string }} options
   */
  constructor(options = {}) {
    checkOptions(options, 'url', 'keysUrl', 'login', 'ca')
    const { env } = process
    const { url = env.MUSTER, keysUrl = env.MUSTER_KEYS, login = env.MUSTERCTL_USER, ca } = options
    this.url = url || DEFAULT_URL
    this.keysUrl = keysUrl || this.url.replace(':8521', ':2379')
    if (![this.url, this.keysUrl].every((u) => /^(https?:\/\/|unix:)/.test(u))) {
      throw new TypeError("Muster's URLs must begin with http:// or https://, or be unix:PATH")
    }

    this.#findsAgent = !(url || keysUrl || login)
    this.#login = login && !login.includes(':') ? `${login}:${process.env.MUSTERCTL_PASSWORD ?? ''}` : login
    this.#ca = [this.url, this.keysUrl].some((u) => u.startsWith('https:')) ? readCA(ca) : undefined
    this.#tls = this.#ca && loadCA(this.#ca)
    this.#trust = this.#tls ? randomUUID() : ''
    /** Aborted by stop. @type {AbortSignal} */
    this.stopped = this.#stop.signal
    setMaxListeners(0, this.stopped, this.#finished.signal)
  }

  /** Lets running handlers finish. Then work, subscribe and watch return, and other waits throw Stopped. */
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
  async request(method, path, options = {}) {
    checkOptions(options, 'body', 'timeout', 'signal')
    return this.#send(method, path, options, readJSON)
  }

  /**
   * Returns HOST:PORT of each instance that gets traffic. During an outage, they may be outdated.
   * @param {string} service
   */
  async lookup(service, port = '') {
    if (port && typeof port === 'object') throw new TypeError("lookup has no options: pass a port's name, as in 'http'")
    const path = `/v1/services/${quote(service)}`
    const lookup = port ? `${path}?port=${quote(port)}` : path
    const ask = async () => this.#found.set(lookup, await this.request('GET', lookup))
    if (!this.#found.has(lookup)) await this.#retry(ask, 2 * TIMEOUT)
    else {
      // A late answer serves the next lookup.
      await Promise.race([ask(), delay(STALE_AFTER * 1000, undefined, { ref: false })]).catch((error) => {
        if (!isTransient(error)) throw error
      })
    }

    return (this.#found.get(lookup)?.instances ?? [])
      .flatMap((instance) => instance.endpoints?.find((e) => !port || e.name === port) ?? [])
      .map((e) => (e.addr.includes(':') ? `[${e.addr}]:${e.port}` : `${e.addr}:${e.port}`))
  }

  /**
   * Keeps an instance registered until the returned function is called. It does not wait for an outage to end.
   * With check, the instance is out of lookups while nothing listens on the port.
   *
   * The returned function drains the instance, waits for drainDelay seconds and deregisters it, so close the server
   * afterwards. The default delay is the DNS TTL plus 1 s. A SIGTERM that has no listener does the same, and then
   * ends the program.
   * @param {string} service @param {string} instance @param {string} addr @param {number} port
   * @param {{ check?: boolean, drainDelay?: number | undefined, [field: string]: unknown }} fields
   * @returns {Promise<() => Promise<void>>}
   */
  async register(service, instance, addr, port, fields = {}) {
    // An agent's refusal then has the command that allows the service.
    const named = { 'Muster-Service': quote(String(service).toLowerCase()) }
    const headers = { ...hostHeaders(), ...named }
    const registration = new Registration(this, String(service), String(instance), addr, port, fields, {
      create: (path, body, timeout) => this.#send('PUT', path, { body, timeout, headers }, readJSON),
      request: (method, path, options) => this.#send(method, path, { ...options, headers: named }, readJSON),
      hold: (path, signal) => this.#holdPresence(path, signal),
      release: (remove, wait) => this.#release(service, remove, wait),
      inOutage: () => this.#lateReleases > 0,
    })
    await registration.start()
    return () => registration.close()
  }

  /**
   * Holds a request open, so that the server notices at once when this process dies. The signal ends it, which counts
   * as a goodbye if the registration has been removed, and otherwise as a crash.
   * @param {string} path @param {AbortSignal} signal
   */
  async #holdPresence(path, signal) {
    background.add(signal)
    while (!signal.aborted) {
      const began = now()
      const error = await this.#send('GET', `${path}/presence`, { signal, held: true }, (response) => text(response)).catch((e) => e)
      const gone = String(error).includes('register again')
      const refused = error instanceof MusterError && !error.transient && !gone // a lease or check still ends the traffic
      await sleep(refused ? NO_PRESENCE : pause() / (now() - began > 1 ? 10 : 1), signal)
    }
  }

  /**
   * Yields the key's state, and then the latest one after each change, through any outage.
   * @param {string} key @param {{ allowStale?: boolean | undefined }} options
   * @returns {AsyncGenerator<Setting, void>}
   */
  async *watch(key, options = {}) {
    const { allowStale = true } = checkOptions(options, 'allowStale')
    /** @type {{ value?: string, stale: boolean } | undefined} */
    let last
    const began = now()
    const read = () => (allowStale && !last ? this.#readFirst(key, began) : this.#read(key, false, TIMEOUT))

    while (!this.#interruption?.aborted) {
      const found = await this.#retry(read).catch(ignoreStop)
      if (!found) return
      if (found.value !== last?.value || found.stale !== last?.stale) {
        last = found
        yield { value: found.value === undefined ? undefined : Buffer.from(found.value, 'base64'), stale: found.stale }
      }
      if (!found.stale) await this.#awaitChange([{ key: encode(key) }], found.revision)
    }
  }

  /**
   * Calls apply with the key's value, and returns. Until stop, it then applies new and offered values, one at a time.
   * To reject a value, apply throws before it changes anything. For the first value, this call throws too.
   * @param {string} key @param {(value: Buffer) => unknown} apply may be async
   * @param {{ program?: string | undefined }} options
   */
  async config(key, apply, options = {}) {
    const { program = basename(process.argv[1] ?? 'node') } = checkOptions(options, 'program')
    if (!key || key.includes('#') || key.startsWith(CONFIG_ROOT)) {
      throw new TypeError(`the key of a setting must not be empty, contain # or begin with ${CONFIG_ROOT}`)
    }
    const began = now()
    const { value, modified } = await this.#retry(() => this.#readFirst(key, began))
    if (value === undefined) throw new MusterError(404, `${key} does not exist: create it with 'muster ctl put'`)

    await apply(Buffer.from(value, 'base64'))
    const reader = new ConfigReader(this, key, apply, String(program), new Value(value, modified), this.#finished.signal)
    reader.join((body) => sendAtExit(locate(this.keysUrl, '/v3/kv/put'), this.#login, this.#ca, body))
    void reader.keepLease()
    void this.#follow(reader)
  }

  /**
   * Waits for a lock, and holds it while job runs. Throws Lost if it was lost meanwhile.
   * @template T
   * @param {string} name @param {(hold: Hold) => T | Promise<T>} job @param {{ ttl?: number | undefined }} options
   * @returns {Promise<T>}
   */
  async lock(name, job, options = {}) {
    const { ttl = 30 } = checkOptions(options, 'ttl')
    const path = `/v1/locks/${quote(name)}`
    const hold = await this.#acquire(path, ttl)
    let result, missing
    try {
      result = await job(hold)
      hold.check()
    } finally {
      missing = await this.#unlock(path, hold)
    }
    if (missing) throw new Lost(`the lock ${name} was taken away`)
    return result
  }

  /**
   * Adds one item to a queue, even if it must repeat the request, and returns its ID.
   *
   * The item can be claimed after delay seconds. Higher priorities, from -128 to 127, are delivered first. If an
   * item with the same dedupId was added in the last five minutes, put adds nothing and returns that item's ID.
   * @param {string} queue @param {string | Uint8Array} value
   * @param {{
   *   delay?: number | string | null, priority?: number | null, dedupId?: string | number | bigint | null
   * }} [options]
   * @returns {Promise<string>}
   */
  async put(queue, value, options = {}) {
    checkOptions(options, 'delay', 'priority', 'dedupId')
    const seconds = options.delay ?? 0
    if (!['number', 'string', 'bigint'].includes(typeof seconds) || !Number.isFinite(Number(seconds))) {
      throw new TypeError('delay must be a number of seconds, such as 60')
    }
    const id = options.dedupId ?? ''
    if (typeof id !== 'string' && typeof id !== 'bigint' && !Number.isSafeInteger(id)) {
      throw new TypeError('dedupId must be a string, a safe integer or a bigint')
    }
    const dedupId = quote(String(id) || randomUUID())
    const query = `delay=${Number(seconds).toFixed(6)}s&priority=${quote(options.priority ?? 0)}&dedup_id=${dedupId}`
    const path = `/v1/queues/${quote(queue)}/items?${query}`
    return (await this.#retry(() => this.request('POST', path, { body: Buffer.from(value) }), WAIT)).id
  }

  /**
   * Calls handle for each item until stop is called. After an exception, the item is retried later.
   * After a PermanentError, it becomes a dead letter.
   * @param {string} queue @param {(item: Item) => unknown} handle @param {{ ttl?: number | undefined }} options
   */
  async work(queue, handle, options = {}) {
    const { ttl = 30 } = checkOptions(options, 'ttl')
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

  /**
   * Publishes a message at most once, and returns its sequence number. Throws UnknownOutcome if in doubt.
   * The topic then keeps maxCount messages and maxBytes, and this message for maxAge seconds. 0 is no limit.
   * @param {string} topic @param {string | Uint8Array} value
   * @param {{ maxAge?: number | undefined, maxBytes?: number | undefined, maxCount?: number | undefined }} limits
   * @returns {Promise<number>}
   */
  async publish(topic, value, limits = {}) {
    const { maxCount = 0, maxBytes = 0, maxAge = 0 } = checkOptions(limits, 'maxCount', 'maxBytes', 'maxAge')
    const path = `/v1/topics/${quote(topic)}?max_count=${maxCount}&max_bytes=${maxBytes}&max_age=${maxAge}s`
    const options = { body: Buffer.from(value), timeout: 2 * TIMEOUT } // the server gives up first
    const send = () =>
      this.request('POST', path, options).catch((error) => {
        if (!(error instanceof MusterError) || wasRefused(error)) throw error
        throw new UnknownOutcome(error.status, `the message may have been published: ${error.message}`)
      })
    return (await this.#retry(send, WAIT)).seq
  }

  /**
   * Calls handle for each new message, in order and through any outage, until stop is called.
   *
   * With oldest, it begins with the retained messages. With a cursor, it begins after the last message for which
   * handle returned, or else with the oldest. An exception from handle or onGap ends the call, and is recorded in
   * the cursor for `muster ctl doctor`. The call follows the cursor if that is moved.
   *
   * onGap gets the number of messages that were missed, or -1 if that is unknown. The default logs a warning.
   * @param {string} topic @param {(message: Message) => unknown} handle
   * @param {{ cursor?: string, oldest?: boolean, onGap?: (missed: number) => unknown }} options
   */
  async subscribe(topic, handle, options = {}) {
    const { cursor, oldest } = checkOptions(options, 'cursor', 'oldest', 'onGap')
    const path = `/v1/topics/${quote(topic)}`
    /** @type {Record<string, string>} */
    const start = cursor ? { cursor } : { from: oldest ? 'oldest' : 'now' }
    let { onGap } = options
    onGap ??= (missed) => warn(`missed ${missed > 0 ? missed : 'an unknown number of'} messages of ${topic}`)

    const cursorPath = `${path}/cursors/${quote(cursor ?? '')}`
    await this.#followTopic(path, start, async (id, data) => {
      this.#handlers++
      try {
        await (data.missed ? onGap(data.missed) : handle({ seq: data.seq, value: decodeValue(data) }))
      } catch (error) {
        if (cursor && error !== this.stopped.reason) {
          const query = new URLSearchParams({ id, gap: String(Boolean(data.missed)), reason: summarize(error) })
          await this.request('POST', `${cursorPath}/failure?${query}`).catch(() => {}) // the handler's error matters more
        }
        throw error
      } finally {
        this.#handlers--
        if (this.stopped.aborted) this.stop()
      }
      return Boolean(cursor) && this.#saveCursor(`${cursorPath}?id=${quote(id)}`)
    })
  }

  /**
   * Moves a cursor past message seq, unless it has passed it, and returns the number of its next message.
   * @param {string} topic @param {string} cursor @param {number} seq
   */
  async skip(topic, cursor, seq) {
    return this.#moveCursor(topic, cursor, `skip?seq=${quote(String(seq))}`)
  }

  /**
   * Moves a cursor to the message with the given number, or to the end. Returns the number of its next message.
   * @param {string} topic @param {string} cursor @param {number | 'end'} to
   */
  async seek(topic, cursor, to) {
    return this.#moveCursor(topic, cursor, `seek?to=${quote(String(to))}`)
  }

  /** @param {string} topic @param {string} cursor @param {string} move @returns {Promise<number>} */
  async #moveCursor(topic, cursor, move) {
    const path = `/v1/topics/${quote(topic)}/cursors/${quote(cursor)}/${move}`
    return (await this.#retry(() => this.request('POST', path), WAIT)).next
  }

  /**
   * Calls deliver for each message and gap. It reconnects after the last event that it has read. If deliver returns
   * true, the cursor was moved and the events that were already sent are obsolete, so it starts again.
   * @param {string} path @param {Record<string, string>} start
   * @param {(id: string, data: { seq: number, missed?: number, value?: string }) => Promise<boolean>} deliver
   */
  async #followTopic(path, start, deliver) {
    let warned = false
    /** @type {Record<string, string>} */
    let headers = {}
    /** The error of deliver, which must not count as one of the connection. @type {unknown[]} */
    const failures = []
    /** @param {http.IncomingMessage} response @param {(seconds: number) => void} setLimit */
    const read = async (response, setLimit) => {
      for await (const { event, id, data } of readEvents(response, setLimit)) {
        if (this.stopped.aborted) return
        // A new request logs in again.
        if (event === 'ended') throw new MusterError((data.status ?? 401) === 401 ? 503 : data.status, data.error)
        if (id) headers = { 'Last-Event-ID': id }
        warned = false
        if (event !== 'message' && event !== 'gap') continue
        const interrupted = await deliver(id, data).catch((error) => failures.push(error))
        if (interrupted) {
          headers = {}
          return
        }
      }
      throw new MusterError(0, 'the subscription was closed')
    }

    while (!this.stopped.aborted) {
      const options = { timeout: MAX_SILENCE, signal: this.stopped, headers }
      const error = await this.#send('GET', `${path}?${new URLSearchParams(start)}`, options, read).catch((e) => e)
      if (failures.length > 0) throw failures[0]
      if (this.stopped.aborted) return
      if (error === undefined) continue // the cursor was moved
      if (!isTransient(error)) throw error
      if (!warned) warn(`${error}; trying again`)
      warned = true
      await this.#backOff(statusOf(error) === 429 || isLimit(error), this.stopped)
    }
  }

  /** Returns whether the cursor was moved, so that the position was not saved. @param {string} path */
  async #saveCursor(path) {
    try {
      return Boolean((await this.#retry(() => this.request('PUT', path)))?.moved)
    } catch (error) {
      ignoreStop(error)
      warn('stopped before the cursor was saved, so the last message may be delivered again')
      return false
    }
  }

  /** @param {ConfigReader} reader */
  async #follow(reader) {
    const [key, offer, report] = reader.records // the report is deleted if its lease expires
    while (!reader.signal.aborted) {
      try {
        const woken = new Promise((resolve) => (reader.wake = () => resolve(undefined)))
        const revision = await this.#retry(() => reader.answer(), 0, reader.signal)
        reader.warning = ''
        const watches = [key, offer, { ...report, filters: ['NOPUT'] }]
        await Promise.race([woken, this.#awaitChange(watches, revision, WAIT, reader.signal)])
      } catch (error) {
        if (!reader.signal.aborted) await this.#followKeyAlone(reader, error)
      }
    }
  }

  /** @param {ConfigReader} reader @param {unknown} cause */
  async #followKeyAlone(reader, cause) {
    try {
      const read = () => this.#read(reader.key, false, TIMEOUT, reader.signal)
      const { value, modified, revision } = await this.#retry(read, 0, reader.signal)
      const advice = 'for access, use `muster ctl role set ROLE --keep --config PREFIX`'
      reader.warnOnce(`takes no part in rollouts (${advice}): ${cause}`)
      await reader.select(new Value(), new Value(value, modified))
      await this.#awaitChange(reader.records.slice(0, 1), revision, TIMEOUT, reader.signal)
    } catch (error) {
      reader.warnOnce(`keeps its last value: ${error}`)
      await sleep(pause(), reader.signal)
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
      const reason = summarize(error)
      verdict = `${path}/nack?${new URLSearchParams({ lease: item.lease, reason })}`
      // Unlike permanent=true, every release accepts this.
      if (error instanceof PermanentError) verdict += '&max_attempts=1'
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
        let held = false
        try {
          held = await this.#keep(path, hold)
        } finally {
          if (!held) await this.#unlock(path, hold)
        }
        if (held) return hold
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
    /** @param {AbortSignal} [signal] */
    const renew = async (signal) => {
      const sent = now() // the response may be late
      const renewal = await this.request('POST', `${path}/renew?lease=${hold.lease}`, { timeout: hold.ttl / 3, signal })
      hold.extend(sent + renewal.safe_for)
      return hold.ttl / 4
    }
    /** @param {unknown} error */
    const failed = (error) => {
      if (!isTransient(error) && hold.held()) {
        warn(`renewal of lease ${hold.lease.padStart(16, '0')}: ${error}`)
        if (statusOf(error)) hold.end() // a bad certificate does not end the lease
      }
      return pause()
    }

    try {
      void repeat(await this.#retry(renew), () => renew(hold.signal).catch(failed), hold.signal)
      return hold.held()
    } catch (error) {
      if (statusOf(error) !== 404) throw error
      return false
    }
  }

  /** @param {string} path @param {Hold} hold */
  #unlock(path, hold) {
    hold.end()
    return this.#release(path, (timeout) => this.request('DELETE', `${path}?lease=${hold.lease}`, { timeout }))
  }

  /**
   * Repeats remove through an outage, and reports whether there was nothing to remove.
   * @param {string} name @param {(timeout: number) => Promise<unknown>} remove
   */
  async #release(name, remove, wait = RELEASE_WAIT) {
    /** @type {number[]} */
    const statuses = []
    /** @param {number} limit @param {boolean} ref whether to keep the program running */
    const settle = async (limit, ref) => {
      for (const deadline = now() + limit; now() < deadline;) {
        if (statuses.length > 0) await delay(pause() * 500, undefined, { ref })
        try {
          await remove(Math.min(Math.max(deadline - now(), 0.5), TIMEOUT / 2))
          return true
        } catch (error) {
          if (![404, ...statuses].includes(statusOf(error))) warn(`release of ${name}: ${error}`)
          statuses.push(statusOf(error))
          if (!isTransient(error)) return true
        }
      }
      return false
    }

    // Nested calls must not each wait for the same outage.
    if (!(await settle(this.#lateReleases > 0 ? 0.5 : wait, true))) {
      this.#lateReleases++
      // A request would keep the program running, so it first gets time to exit.
      void delay(2000, undefined, { ref: false })
        .then(() => settle(RELEASE_LIMIT, false))
        .then(() => this.#lateReleases--)
    }
    return statuses[0] === 404 // a later 404 may be the effect of an earlier attempt
  }

  /**
   * Is like #read, but settles for a stale value once STALE_AFTER has passed since began.
   * @param {string} key @param {number} began
   */
  async #readFirst(key, began) {
    if (now() - began < STALE_AFTER) return this.#read(key, false, STALE_AFTER)
    const found = await this.#read(key, true, TIMEOUT).catch(() => undefined)
    return found?.value === undefined ? this.#read(key, false, TIMEOUT) : found
  }

  /** @param {string} key @param {boolean} stale @param {number} timeout */
  async #read(key, stale, timeout, signal = this.#interruption) {
    const body = { key: encode(key), serializable: stale }
    /** @type {{ header: { revision: string }, kvs?: [{ value?: string, mod_revision: string }] }} */
    const found = await this.request('POST', '/v3/kv/range', { body, timeout, signal })
    const kv = found.kvs?.[0]
    return { value: kv && (kv.value ?? ''), modified: kv?.mod_revision, stale, revision: BigInt(found.header.revision) }
  }

  /**
   * Returns when a watched key may have changed. Reading it again also covers compactions and restores.
   * @param {object[]} watches @param {bigint} revision @param {AbortSignal} [signal]
   */
  async #awaitChange(watches, revision, timeout = WAIT, signal) {
    const requests = watches.map((w) => JSON.stringify({ create_request: { ...w, start_revision: String(revision + 1n) } }))
    const body = Buffer.from(requests.join(''))
    const changed = this.#send('POST', '/v3/watch', { body, timeout, signal: signal ?? this.#interruption }, async (response) => {
      let received = ''
      for await (const chunk of response) {
        received += chunk
        if (/"(events|canceled)":/.test(received)) break
      }
      return received
    })
    const reply = await changed.catch(String)
    if (reply.includes('"events":')) return
    if (isLimit(reply) && now() - this.#refusedAt > ROOM_AFTER) warn(`${reply.trim()}; trying again`)
    await this.#backOff(isLimit(reply), signal ?? this.#interruption)
  }

  /**
   * Repeats a call through an outage: for limit seconds if that is set, and otherwise until stop.
   * @template T
   * @param {() => Promise<T>} call @param {number} [limit] @param {AbortSignal} [signal]
   */
  async #retry(call, limit, signal) {
    const began = now()
    for (let warned = false; ; warned = true) {
      try {
        return await call()
      } catch (error) {
        if (!isTransient(error) || (limit && now() - began > limit)) throw error
        if (!limit) this.#interruption?.throwIfAborted()
        if (!warned) warn(`${error}; trying again`)
        const stop = () => (limit ? now() - began > limit : this.#interruption?.aborted)
        await this.#backOff(isLimit(error), signal, stop)
      }
    }
  }

  /**
   * Waits before another attempt. Requests that a limit has refused also take turns, until stop.
   * @param {boolean} refused @param {AbortSignal} [signal] @param {() => unknown} [stop]
   */
  async #backOff(refused, signal, stop) {
    if (refused) this.#refusedAt = now()
    while (await sleep(pause(), signal)) {
      if (!refused || stop?.() || now() - this.#refusedAt >= ROOM_AFTER) return
      if (now() < this.#nextTurn) continue
      this.#nextTurn = now() + TURN_EVERY
      return
    }
  }

  /**
   * @template T
   * @param {string} method @param {string} path
   * @param {RequestOptions & { held?: boolean, headers?: Record<string, string> }} options held makes it a request for presence
   * @param {(response: http.IncomingMessage, setLimit: (seconds: number) => void) => Promise<T>} read
   *   may replace the timeout with setLimit
   */
  async #send(method, path, options, read) {
    let objection = this.#findsAgent && !this.#servedAtPort ? await this.#findAgent(options) : undefined
    const server = path.startsWith('/v3/') ? this.keysUrl : this.url
    try {
      return await this.#sendTo(server, method, path, options, read)
    } catch (error) {
      if (objection && turnsAway(error)) throw objection
      if (!(this.#findsAgent && server === DEFAULT_URL && needsSocket(error))) throw error
      objection ??= await this.#findAgent(options)
      if (objection?.status === 403) throw objection
      if ([this.url, this.keysUrl].includes(server)) throw error
      return this.#sendTo(this.url, method, path, options, read)
    }
  }

  /**
   * Changes to the agent's socket if that admits this user. Returns the agent's refusal or timeout.
   * @param {{ signal?: AbortSignal, headers?: Record<string, string> }} options those of the caller's request
   */
  async #findAgent({ signal, headers: { 'Muster-Service': service } = {} }) {
    if (this.url !== DEFAULT_URL || this.keysUrl !== DEFAULT_URL) return undefined
    /** @type {Record<string, string>} */
    const headers = service ? { 'Muster-Service': service } : {}
    for (const url of agentSockets()) {
      try {
        await this.#sendTo(url, 'GET', '/version', { timeout: AGENT_WAIT, signal, headers }, readJSON)
        if (!this.#servedAtPort || (await this.#sharesCluster(url, signal))) this.url = this.keysUrl = url
        break
      } catch (error) {
        if (!(error instanceof MusterError)) throw error
        if (unsent.has(error)) continue // the socket is stale
        unsent.add(error) // as for the caller's own request
        return error
      }
    }
    return undefined
  }

  /**
   * Reports whether a server is known to belong to the same cluster as the default one.
   * @param {string} url @param {AbortSignal} [signal]
   */
  async #sharesCluster(url, signal) {
    const options = { body: {}, timeout: AGENT_WAIT, signal }
    const ask = (/** @type {string} */ server) => this.#sendTo(server, 'POST', '/v3/maintenance/status', options, readJSON)
    const ids = (await Promise.all([url, DEFAULT_URL].map(ask)).catch(() => [])).map((s) => s?.header?.cluster_id)
    return ids[0] !== undefined && ids[0] === ids[1]
  }

  /**
   * Is like #send, at the given server.
   * @template T
   * @param {string} server @param {string} method @param {string} path
   * @param {RequestOptions & { held?: boolean, headers?: Record<string, string> }} options
   * @param {(response: http.IncomingMessage, setLimit: (seconds: number) => void) => Promise<T>} read
   */
  async #sendTo(server, method, path, { body, timeout = TIMEOUT, signal, held, headers }, read) {
    const { url, socketPath } = locate(server, path)
    const endpoint = socketPath ? `unix:${socketPath}` : url.host
    const secure = url.protocol === 'https:'
    const payload = Buffer.isBuffer(body) ? body : Buffer.from(JSON.stringify(body) ?? '')
    if (payload.length > 0) headers = { ...headers, 'Content-Length': String(payload.length) }
    /** @param {Connection} connection @param {https.RequestOptions} [changes] */
    const open = ({ agent }, changes) => {
      const options = { method, signal, headers, socketPath, auth: this.#login, agent, secureContext: this.#tls, ...changes }
      const opened = (secure ? https : http).request(url, options)
      if (isBackground(signal)) opened.on('socket', (socket) => socket.unref())
      return opened
    }

    // An agent knows its callers by their user.
    const key = JSON.stringify([url.protocol, endpoint, this.#trust, this.#login, process.geteuid?.()])
    const pooled = read === readJSON // streams and presence have connections of their own
    const began = now()
    const idle = pooled ? Connection.take(key) : undefined
    const announced = method === 'POST' && NEEDS_BODY.test(path) ? { ...headers } : undefined
    const resumed = await idle?.resume(open, announced, Math.min(PROBE_WAIT, timeout / 4))
    const connection = idle && resumed ? idle : new Connection(key, secure, pooled)
    const request = resumed ?? open(connection)
    let [connected, reusable] = [Boolean(resumed), false]
    request.on('socket', (socket) => {
      if (resumed) return
      connection.socket = socket
      socket.once(secure ? 'secureConnect' : 'connect', () => {
        connected = true
        if (!held) return
        clearTimeout(timer) // closing the request would look like a crash
        socket.setKeepAlive(true, VERIFY_EVERY * 1000) // finds a connection that a firewall has forgotten
        if (!socketPath) request.path += `?port=${socket.localPort}` // a server that sees another port is behind a proxy
        request.end()
      })
    })
    const slow = setTimeout(() => {
      const overdue = !connected || (!held && timeout <= 2 * TIMEOUT)
      if (overdue && timeout > STALE_AFTER) reportSilence(endpoint)
    }, STALE_AFTER * 1000).unref()

    /** @type {NodeJS.Timeout | undefined} */
    let timer
    /** @param {number} seconds */
    const setLimit = (seconds) => {
      clearTimeout(timer)
      timer = setTimeout(() => request.destroy(new Error('timed out')), millis(seconds))
      if (isBackground(signal)) timer.unref()
    }
    setLimit(timeout - (now() - began))
    try {
      /** @type {http.IncomingMessage} */
      const response = await new Promise((resolve, reject) => {
        request.on('response', resolve).on('error', reject)
        if (!held) request.end(payload)
      })
      clearTimeout(slow)
      silent.delete(endpoint)
      const status = response.statusCode ?? 0
      if (status >= 300) {
        const message = (await text(response)).trim()
        reusable = pooled && [404, 409].includes(status)
        throw new MusterError(status, message)
      }
      if (server === DEFAULT_URL) this.#servedAtPort = true
      const result = await read(response, setLimit)
      reusable = pooled
      return result
    } catch (error) {
      if (error instanceof MusterError) throw error
      const failure = new MusterError(0, `${endpoint}: ${error}`)
      const rejection = request.socket instanceof tls.TLSSocket && request.socket.authorizationError
      if ((rejection && rejection === Object(error).code) || /alert.*certificate/.test(String(error))) {
        failure.message += ': check the certificate, and ca or MUSTERCTL_CACERT'
        failure.transient = false
      }
      if (!connected) unsent.add(failure)
      throw failure
    } finally {
      clearTimeout(timer)
      clearTimeout(slow)
      if (reusable) connection.release()
      else {
        request.destroy()
        connection.agent.destroy()
        if (pooled) Connection.drop(key) // a load balancer or DNS may lead a new connection to a better server
      }
    }
  }
}

/** A connection for one request at a time. It has its own http.Agent, so that a request follows its probe. */
class Connection {
  /** The oldest is first. @type {Connection[]} */
  static #idle = []
  /** The key of a failed probe, and when to reuse it again. */
  static #paused = { key: '', until: 0 }

  /** @type {net.Socket | undefined} */
  socket
  expires = now() + MAX_AGE

  /** @param {string} key what requests must have in common to share it @param {boolean} secure @param {boolean} keepAlive */
  constructor(key, secure, keepAlive) {
    const timeout = millis(MAX_AGE) // it closes only an idle socket
    this.key = key
    this.agent = new (secure ? https : http).Agent(keepAlive ? { keepAlive, keepAliveMsecs: timeout, timeout, maxSockets: 1 } : {})
  }

  /** @param {string} key */
  static take(key) {
    Connection.#close((c) => now() >= c.expires || !c.socket?.writable)
    const i = Connection.#idle.map((c) => c.key).lastIndexOf(key)
    return i < 0 ? undefined : Connection.#idle.splice(i, 1)[0]
  }

  /** @param {string} key */
  static drop(key) {
    Connection.#close((c) => c.key === key)
  }

  /** @param {(connection: Connection, index: number) => boolean} unwanted */
  static #close(unwanted) {
    Connection.#idle = Connection.#idle.filter((c, i) => !unwanted(c, i) || c.agent.destroy())
  }

  release() {
    if (this.key === Connection.#paused.key && now() < Connection.#paused.until) return this.agent.destroy()
    const excess = Connection.#idle.push(this) - MAX_IDLE
    Connection.#close((_, i) => i < excess)
  }

  /**
   * Returns a request for the caller to end, or nothing unless the server first responds on this connection.
   *
   * Nothing can take effect before the end, so a stale connection leaves no doubt. If possible, the probe is the
   * request's own header, because a server that stops may close a connection between any two requests.
   * @param {(connection: Connection, changes?: https.RequestOptions) => http.ClientRequest} open
   * @param {Record<string, string> | undefined} announced the headers, if the request has no effect without its body
   * @param {number} timeout
   */
  async resume(open, announced, timeout) {
    if (announced && !announced['Content-Length']) return void this.release()
    const probe = announced
      ? open(this, { headers: { ...announced, Expect: '100-continue' } })
      : open(this, { method: 'OPTIONS', path: '*', headers: {}, auth: null }).end()
    let outcome = '' // the last one counts, since a response can arrive together with 100 Continue
    await new Promise((resolve) => {
      const timer = setTimeout(() => settle('unsupported'), millis(timeout)).unref()
      /** @param {string} result */
      const settle = (result) => {
        clearTimeout(timer)
        resolve((outcome = result))
      }
      probe.on('error', () => settle('failed')).on('continue', () => announced && settle('ready'))
      probe.on('response', (response) => {
        if (announced || Number(response.statusCode) >= 300) return settle(announced ? 'failed' : 'unsupported')
        response.resume().on('end', () => settle(response.headers.connection === 'close' ? 'failed' : 'ready'))
      })
    })

    // Two failures in a row suggest a proxy that passes no probe.
    const again = this.key === Connection.#paused.key
    if (outcome === 'unsupported') Connection.#paused = { key: this.key, until: again ? now() + MAX_AGE : 0 }
    else if (again) Connection.#paused = { key: '', until: 0 }
    if (outcome === 'ready') return announced ? probe : open(this)
    this.agent.destroy()
    Connection.drop(this.key)
    return undefined
  }
}

/** An instance that the agent checks, or else one that a lease keeps and this process may check. */
class Registration {
  /** @type {{ lease: string, renew_every: number } | undefined} */
  grant
  renewAt = 0
  defined = false
  warned = false
  /** The result of this process's check, and the last one that it has reported. @type {string | undefined} */
  status
  /** @type {string | undefined} */
  reported
  /** Whether the last check has failed. */
  missed = false
  done = new AbortController()
  presence = new AbortController()
  /** @type {Promise<void> | undefined} */
  refreshing
  /** @type {Promise<void> | undefined} */
  draining
  /** @type {Promise<void> | undefined} */
  closing
  /** Whether the program has had a SIGTERM. */
  terminated = false
  /** When this process took the instance out of lookups. */
  outSince = 0

  /**
   * @param {Client} client @param {string} service @param {string} instance @param {string} addr @param {number} port
   * @param {Record<string, unknown>} fields
   * @param {{
   *   create: (path: string, body: object, timeout: number) => Promise<any>,
   *   request: (method: string, path: string, options: RequestOptions) => Promise<any>,
   *   hold: (path: string, signal: AbortSignal) => Promise<void>,
   *   release: (remove: (timeout: number) => Promise<unknown>, wait: number) => Promise<unknown>,
   *   inOutage: () => boolean,
   * }} internals the client's private methods
   */
  constructor(client, service, instance, addr, port, { check, ttl, drainDelay, ...fields }, internals) {
    if (drainDelay !== undefined && !(typeof drainDelay === 'number' && drainDelay >= 0)) {
      throw new TypeError('drainDelay must be a number of seconds, such as 0')
    }
    this.client = client
    this.internals = internals
    this.service = service
    this.address = { host: addr, port }
    this.check = Boolean(check)
    this.drainDelay = drainDelay
    this.name = `${service}/${instance}` // in the registry
    this.path = `/v1/services/${quote(service)}/instances/${quote(instance)}`
    /** @type {Record<string, unknown>} */
    this.body = { endpoints: [{ name: 'http', addr, port }], ttl, ...fields }

    // An agent's IDs must be unique across services. The check's ID identifies this registration.
    const [name, ...ns] = service.toLowerCase().split('.')
    const id = `${service}-${instance}`
    this.atAgent = this.check
    this.agentPath = `/v1/agent/services/${quote(id.toLowerCase())}`
    this.checkId = `port-${randomUUID().slice(0, 8)}`
    const checks = [{ id: this.checkId, tcp: 'http' }, fields.checks ?? []].flat()
    this.definition = { name, ns: ns.join('.'), addr, ports: { http: port }, deregister_after: '1m', ...fields, checks }
  }

  async start() {
    const refresh = async (first = false) => {
      try {
        return await this.refresh(first ? STALE_AFTER : TIMEOUT)
      } catch (error) {
        if (first && !isTransient(error)) throw error
        if (!this.draining) warn(`registration of ${this.service}: ${error}`)
        return pause()
      }
    }
    this.refreshing = repeat(await refresh(true), refresh, this.done.signal)
    if (registrations.size === 0) process.prependOnceListener('SIGTERM', terminate)
    registrations.add(this)
    wakeReaders()
  }

  /**
   * Returns the seconds before the next call. It never takes the ID back from a later program.
   * @param {number} timeout
   * @returns {Promise<number>}
   */
  async refresh(timeout) {
    try {
      return await (this.atAgent ? this.refreshDefinition(timeout) : this.refreshLease(timeout))
    } catch (error) {
      if (statusOf(error) === 404 && this.atAgent) {
        this.atAgent = false // the server has no services API
        delete this.body.deregister_after
        return this.refresh(timeout)
      }
      if (statusOf(error) === 404 && !this.draining) this.grant = undefined
      throw error
    }
  }

  /** @param {number} timeout */
  async refreshDefinition(timeout) {
    const owner = this.defined ? await this.findOwner(timeout, this.done.signal) : 'nobody'
    if (owner === 'other' && !this.warned) {
      warn(`a later registration has replaced ${this.agentPath}: give each copy its own ID`)
      this.warned = true
    }
    if (owner === 'nobody' && !this.draining) {
      const stored = await this.internals.create(this.agentPath, this.definition, timeout)
      this.name = `${stored.service}.${stored.namespace}/${stored.instance}`
      wakeReaders()
      this.defined = true
      this.hold(this.agentPath)
    }
    return VERIFY_EVERY
  }

  /** @param {number} timeout */
  async refreshLease(timeout) {
    const { signal } = this.done // it cancels the requests that create nothing
    if (this.check && !this.draining) await this.checkPort()
    if (!this.grant) {
      if (this.draining) return VERIFY_EVERY
      const grant = await this.internals.create(this.path, { ...this.body, ...this.health }, timeout)
      this.grant = grant
      this.reported = this.status
      this.renewAt = now() + grant.renew_every
      this.hold(`/v1/leases/${grant.lease}`)
    } else if (now() >= this.renewAt) {
      await this.internals.request('POST', `/v1/leases/${this.grant.lease}/renew`, { signal })
      this.renewAt = now() + this.grant.renew_every
    }
    if (this.status !== this.reported) {
      await this.report(this.health, timeout, signal)
      this.reported = this.status
    }
    return Math.min(Math.max(this.renewAt - now(), 0.01), this.check ? CHECK_EVERY / (this.missed ? 8 : 1) : Infinity)
  }

  /** Updates the status. A port that has passed must fail twice in a row. */
  async checkPort() {
    const socket = net.connect(this.address)
    const timer = setTimeout(() => socket.destroy(new Error('timed out')), CHECK_EVERY * 1000)
    try {
      await once(socket, 'connect')
      this.status = 'passing'
      this.missed = false
    } catch (error) {
      if ((this.missed || !this.status) && this.status !== 'critical') {
        if (Object(error).code !== 'ECONNREFUSED') warn(`${this.name} gets no traffic, because its check cannot connect: ${error}`)
        this.status = 'critical'
      }
      this.missed = true
    }
    clearTimeout(timer)
    socket.destroy()
  }

  get health() {
    if (this.status === 'critical') return { status: this.status, reason: 'the port accepts no connection' }
    return { status: this.body.status ?? this.status, reason: this.body.reason }
  }

  /** @param {object} health @param {number} timeout @param {AbortSignal} [signal] */
  report(health, timeout, signal) {
    return this.internals.request('PUT', `${this.path}/health`, { body: { ...health, lease: this.grant?.lease }, timeout, signal })
  }

  /** @param {string} path */
  hold(path) {
    this.presence.abort()
    this.presence = new AbortController()
    void this.internals.hold(path, this.presence.signal)
  }

  /** Makes one attempt. If it fails, close deregisters before it waits. */
  drain() {
    const attempt = async () => {
      const deadline = now() + STALE_AFTER
      if (this.internals.inOutage()) return
      if (this.grant) await this.report({ status: 'draining' }, STALE_AFTER)
      else if (this.defined && (await this.findOwner(STALE_AFTER)) === 'self') {
        await this.internals.request('PUT', this.agentPath, { body: { ...this.definition, draining: true }, timeout: timeLeft(deadline) })
      } else return
      this.outSince = now()
    }
    return (this.draining ??= attempt().catch(() => {}))
  }

  close() {
    const leave = async () => {
      const began = now()
      // In a program that is ending, successive calls must not each wait for the delay.
      const ending = this.terminated || this.client.stopped.aborted
      const all = ending ? [...registrations].filter((r) => r.client === this.client) : [this]
      await Promise.all(all.map((r) => r.drain()))
      const [drained, spent] = [this.outSince > 0, now() - began]
      await this.awaitCallers()

      this.done.abort()
      registrations.delete(this)
      if (registrations.size === 0) process.off('SIGTERM', terminate)
      wakeReaders()
      await this.internals.release((timeout) => this.remove(timeout), RELEASE_WAIT - spent)
      this.presence.abort()
      if (!drained) await this.awaitCallers()
    }
    return (this.closing ??= leave())
  }

  /** Waits until no resolver has the instance in its cache. */
  async awaitCallers() {
    if (!this.outSince) return
    let seconds = this.drainDelay
    if (seconds === undefined) {
      const path = `/v1/heard?service=${quote(this.service)}&rev=1&wait=0`
      const heard = await this.internals.request('GET', path, { timeout: STALE_AFTER }).catch(() => {}) // it may be forbidden
      seconds = Math.max(heard?.ttl ?? 0, DNS_TTL) + 1
    }
    await sleep(timeLeft(this.outSince + seconds))
  }

  /** @param {number} timeout */
  async remove(timeout) {
    const deadline = now() + timeout
    // A running refresh may create the entry.
    if (await Promise.race([this.refreshing, delay(timeout * 1000, true, { ref: false })])) throw new MusterError(0, 'timed out')
    if (this.grant) await this.internals.request('DELETE', `/v1/leases/${this.grant.lease}`, { timeout: timeLeft(deadline) })
    else if (this.atAgent && (await this.findOwner(timeLeft(deadline))) === 'self') {
      await this.internals.request('DELETE', this.agentPath, { timeout: timeLeft(deadline) })
    } else return
    this.outSince ||= now()
  }

  /**
   * Reports to the check, which gets 409 if it exists. A list would need permission to read all services.
   * @param {number} timeout @param {AbortSignal} [signal]
   */
  async findOwner(timeout, signal) {
    try {
      await this.internals.request('PUT', `${this.agentPath}/checks/${this.checkId}`, { timeout, signal })
    } catch (error) {
      if (statusOf(error) === 404) return String(error).includes('no such check') ? 'other' : 'nobody'
      if (statusOf(error) !== 409) throw error
    }
    return 'self'
  }
}

/** A stored or offered value, in base64. The revision 0 stands for none. */
class Value {
  constructor(data = '', revision = '0', offered = false) {
    this.data = data
    this.revision = Number(revision)
    this.offered = offered
  }

  /** Includes the data, because a restored cluster may repeat revisions. */
  get id() {
    return `${this.offered} ${this.revision} ${this.data}`
  }
}

/** Takes part in a key's rollouts, as docs/reference/config-protocol.md describes. */
class ConfigReader {
  /** The reason for each rejected value's ID. @type {Map<string, string>} */
  rejected = new Map()
  lease = ''
  warning = ''
  report = {}
  /** Makes the reader report again. */
  wake = () => {}
  /** Whether a rollout that tolerates exits has asked this reader. */
  mayExit = false
  /** Sends a put while the program exits. @type {((body: object) => void) | undefined} */
  putAtExit
  /** Keeps the program running, which the reader's requests do not. @type {NodeJS.Timeout | undefined} */
  anchor

  /**
   * @param {Client} client @param {string} key @param {(value: Buffer) => unknown} apply
   * @param {string} program @param {Value} first @param {AbortSignal} signal
   */
  constructor(client, key, apply, program, first, signal) {
    this.client = client
    this.key = key
    this.apply = apply
    const stopped = new AbortController()
    this.signal = stopped.signal
    background.add(this.signal)
    if (signal.aborted) stopped.abort(signal.reason)
    else signal.addEventListener('abort', () => stopped.abort(signal.reason))
    this.identity = { v: 1, host: hostname(), program }
    const names = [key, `${CONFIG_ROOT}next/${key}`, `${CONFIG_ROOT}readers/${key}#${randomUUID()}`]
    this.records = names.map((name) => ({ key: encode(name) }))
    this.inUse = first
    this.fallback = first
  }

  /**
   * Keeps the program running until stop, or until it is a cluster's disconnected worker, and awaits its exit.
   * @param {(body: object) => void} putAtExit
   */
  join(putAtExit) {
    this.putAtExit = putAtExit
    if (cluster.worker?.isConnected() ?? true) this.anchor = setInterval(() => {}, millis(Infinity))
    if (!process.listeners('exit').includes(reportExit)) {
      process.on('exit', reportExit)
      cluster.worker?.once('disconnect', () => readers.forEach((reader) => clearInterval(reader.anchor)))
    }
    readers.add(this)
  }

  /** Writes the final report if the rollout tolerates exits. */
  exit() {
    const value = encode(JSON.stringify({ ...this.report, exited: true }))
    if (this.mayExit && this.lease) this.putAtExit?.({ ...this.records[2], value, lease: this.lease })
  }

  /** Reads the records, selects a value and reports it. Returns the revision of the read. */
  async answer() {
    /** @type {{ header: Record<string, string>, responses: { response_range: { kvs?: Record<string, string>[] } }[] }} */
    const { header, responses } = await this.post('kv/txn', { success: this.records.map((r) => ({ request_range: r })) })
    const [key, record, own] = responses.map((r) => r.response_range.kvs?.[0])
    const stored = new Value(key?.value, key?.mod_revision)

    let offered = new Value()
    let step = 0
    const offer = parseOffer(record)
    const rank = Number(own?.create_revision ?? Infinity)
    const successor = Array.isArray(offer?.successors) && offer.successors.includes(rank)
    const valid = key && offer && offer.cluster === header.cluster_id && offer.base === stored.revision
    if (valid && (rank <= offer.ask || successor)) {
      const value = new Value(offer.value, record?.create_revision, true)
      if (offer.failure ? rank <= offer.admit && value.id === this.inUse.id : rank <= offer.admit || successor) offered = value
      step = Number(record?.mod_revision)
    }

    this.mayExit = step > 0 && Boolean(offer?.exits)
    await this.select(offered, stored)
    const errors = { refusal: this.rejected.get(offered.id), error: this.rejected.get(stored.id) }
    this.report = { ...this.identity, using: this.inUse.revision, step, ...errors, instances: ownInstances() }
    const report = encode(JSON.stringify(this.report))
    if (own?.value !== report || own.lease !== this.lease) await this.write(report, own?.mod_revision)
    return BigInt(header.revision)
  }

  /** @param {Value} offered @param {Value} stored */
  async select(offered, stored) {
    const candidates = [offered, stored, this.fallback]
    this.rejected = new Map([...this.rejected].filter(([id]) => candidates.some((v) => v.id === id)))
    for (const value of candidates) {
      if (!value.revision || this.rejected.has(value.id)) continue
      try {
        if (value.data !== this.inUse.data) await this.apply.call(undefined, Buffer.from(value.data, 'base64'))
        this.inUse = value
        if (!value.offered) this.fallback = value
        return
      } catch (error) {
        this.rejected.set(value.id, String(error).slice(0, 500) || 'no reason given')
        warn(`rejected revision ${value.revision} of ${this.key}: ${this.rejected.get(value.id)}`)
      }
    }
  }

  /**
   * The comparison keeps a delayed write from replacing the final report.
   * @param {string} report @param {string} modified the previous report's mod revision
   */
  async write(report, modified = '0') {
    this.lease ||= (await this.post('lease/grant', { TTL: REPORT_TTL })).ID
    try {
      const { succeeded } = await this.post('kv/txn', {
        compare: [{ ...this.records[2], target: 'MOD', mod_revision: modified }],
        success: [{ request_put: { ...this.records[2], value: report, lease: this.lease } }],
      })
      if (!succeeded) throw new MusterError(503, `the report on ${this.key} has changed`)
    } catch (error) {
      if (error instanceof MusterError && error.status === 404) {
        this.lease = '' // it has expired
        error.transient = true
      }
      throw error
    }
  }

  /** Renews the lease until stop, also while apply runs, and then revokes it. If that fails, it soon expires. */
  async keepLease() {
    const renew = async () => {
      // A report that cannot be updated must expire.
      if (this.lease && !this.warning) await this.post('lease/keepalive', { ID: this.lease }, REPORT_TTL / 3)
      return REPORT_TTL / 4
    }
    await repeat(REPORT_TTL / 4, () => renew().catch(pause), this.signal)
    clearInterval(this.anchor)
    if (this.mayExit) return // the report stays until it expires, or the exit shows how the program ended
    readers.delete(this)
    if (this.lease) await this.client.request('POST', '/v3/lease/revoke', { body: { ID: this.lease }, timeout: 1 }).catch(() => {})
  }

  /** @param {string} route @param {object} body */
  post(route, body, timeout = TIMEOUT) {
    return this.client.request('POST', `/v3/${route}`, { body, timeout, signal: this.signal })
  }

  /** @param {string} warning */
  warnOnce(warning) {
    if (warning !== this.warning && !this.signal.aborted) warn(`the reader of ${this.key} ${warning}`)
    this.warning = warning
  }
}

/** Returns the names of the instances whose health can veto a value that is offered to this process, if any. */
function ownInstances() {
  const names = [...(process.env.MUSTER_INSTANCES?.match(/\S+/g) ?? []), ...[...registrations].map((r) => r.name)]
  names.sort()
  return [...new Set(names)].join(' ') || undefined
}

/**
 * Closes the registrations before SIGTERM ends the program. It is the first listener, and is removed before it runs,
 * because libraries such as signal-exit end the program only if they see no other.
 */
function terminate() {
  for (const registration of registrations) registration.terminated = true
  if (process.listenerCount('SIGTERM') > 0) return
  const first = now()
  const end = () => {
    process.off('SIGTERM', again).kill(process.pid, 'SIGTERM')
    process.exit(128 + constants.signals.SIGTERM) // a container's first process ignores the signal
  }
  const again = () => now() - first > REPEAT && end()
  process.on('SIGTERM', again)
  void Promise.allSettled([...registrations].map((r) => r.close())).then(end)
}

/** @param {http.IncomingMessage} response */
async function readJSON(response) {
  return JSON.parse((await text(response)) || 'null')
}

/** Says that an instance runs on this host, from whose name a member derives the default node. */
function hostHeaders() {
  const [host, { env }] = [hostname(), process]
  let pod = ''
  if (env.KUBERNETES_SERVICE_HOST || env.POD_NAMESPACE) {
    const hosts = existsSync('/etc/hosts') ? readFileSync('/etc/hosts', 'utf8') : ''
    pod = env.POD_NAME || (!host.includes('.svc.') && hosts.startsWith('# Kubernetes-managed hosts file.\n') ? host : '')
  }
  return { 'Muster-Host': quote(host), 'Muster-Pod': quote(pod) }
}

/** Returns the URLs of the sockets of the user's own agent and the system's, if they exist. */
function agentSockets() {
  const { MUSTERTEST_STATE_DIR: state, XDG_STATE_HOME: userState, HOME: home } = process.env
  const own = 'muster-agent/local/agent.sock'
  const paths = [state ? `${state}/${own}` : '/run/muster-agent/local/agent.sock']
  if (!state && home && process.geteuid?.()) paths.unshift(`${userState || `${home}/.local/state`}/${own}`)
  return paths.filter((path) => existsSync(path)).map((path) => `unix:${path}`)
}

/**
 * Reports whether a request without credentials has found no server, or one that needs credentials or TLS.
 * @param {unknown} error
 */
function turnsAway(error) {
  if (!(error instanceof MusterError)) return false
  const rejected = error.status === 400 && /user name is empty|to an HTTPS server/.test(error.message)
  return unsent.has(error) || error.status === 401 || rejected
}

/**
 * Reports whether the error may come from an agent's etcd port, which has only local roles and no HTTP API.
 * @param {unknown} error
 */
function needsSocket(error) {
  if (!(error instanceof MusterError)) return false
  const denied = error.status === 403 && /permission denied"|host-group grant/.test(error.message)
  return denied || (error.status === 404 && error.message === '404 page not found')
}

/** Returns the URL of a route, and the path of the server's Unix socket, if any. @param {string} server @param {string} path */
function locate(server, path) {
  const socketPath = /^unix:(?:\/\/)?(.*)/.exec(server)?.[1]
  return { url: new URL(path, socketPath ? 'http://localhost' : server), socketPath }
}

/** @param {string} endpoint */
function reportSilence(endpoint) {
  if (!silent.has(endpoint)) warn(`${endpoint} has not responded for ${STALE_AFTER} s; still waiting`)
  silent.add(endpoint)
}

function wakeReaders() {
  for (const reader of readers) reader.wake()
}

/**
 * Returns options, and throws if one is unknown. An ignored dedup_id, for example, would repeat a job.
 * @template {object} T
 * @param {T} options @param {string[]} known
 */
function checkOptions(options, ...known) {
  const valid = known.join(', ')
  if (typeof options !== 'object' || !options) throw new TypeError(`the options must be an object with: ${valid}`)
  const unknown = Object.keys(options).find((name) => !known.includes(name))
  if (unknown !== undefined) throw new TypeError(`unknown option ${unknown}: use any of: ${valid}`)
  return options
}

/** @param {number} status */
function reportExit(status) {
  if (Number(status) === 0) for (const reader of readers) reader.exit()
}

/**
 * Sends a request from another thread and waits for it, because the event loop has ended.
 * @param {ReturnType<typeof locate>} route @param {string | undefined} auth @param {ReturnType<typeof readCA>} ca
 * @param {object} body
 */
function sendAtExit({ url, socketPath }, auth, ca, body) {
  const script = `
    const { url, socketPath, auth, ca, body, done } = require('node:worker_threads').workerData
    const finish = () => { Atomics.store(done, 0, 1); Atomics.notify(done, 0) }
    const secureContext = ca && require('node:tls').createSecureContext({ ca: ca.only })
    for (const pem of ca?.added ?? []) secureContext.context.addCACert(pem)
    const { request } = require(url.startsWith('https:') ? 'node:https' : 'node:http')
    request(url, { method: 'POST', socketPath, auth, secureContext, agent: false }, finish).on('error', finish).end(body)`
  try {
    const done = new Int32Array(new SharedArrayBuffer(4))
    const workerData = { url: url.href, socketPath, auth, ca, body: JSON.stringify(body), done }
    new Worker(script, { eval: true, execArgv: [], workerData }).unref()
    Atomics.wait(done, 0, 0, millis(EXIT_WAIT))
  } catch (error) {
    warn(`the rollout will take this exit for a crash: ${error}`)
  }
}

/**
 * Returns undefined if the record is missing, malformed or a copy, or has another version.
 * @param {Record<string, string>} record
 * @returns {{ value: string, cluster: string, base: number, admit: number, ask: number, successors?: number[], failure?: string, exits?: object } | undefined}
 */
function parseOffer(record = {}) {
  try {
    const offer = JSON.parse(Buffer.from(record.value, 'base64').toString())
    if (offer.created && offer.created !== Number(record.create_revision)) return undefined
    const isBase64 = Buffer.from(offer.value, 'base64').toString('base64') === offer.value
    return offer.v === 1 && isBase64 && [offer.admit, offer.ask].every(Number.isInteger) ? offer : undefined
  } catch {
    return undefined
  }
}

/**
 * Yields each complete server-sent event. Only the waits for the server have a time limit.
 * @param {http.IncomingMessage} response @param {(seconds: number) => void} setLimit
 */
async function* readEvents(response, setLimit) {
  let rest = ''
  for await (const chunk of response.setEncoding('utf8')) {
    setLimit(Infinity)
    const blocks = (rest + chunk).split('\n\n')
    rest = blocks.pop() ?? ''
    for (const block of blocks) {
      const fields = Object.fromEntries(block.split('\n').map((line) => line.split(/: (.*)/s, 2)))
      if (fields.data) yield { event: fields.event, id: fields.id, data: JSON.parse(fields.data) }
    }
    setLimit(MAX_SILENCE)
  }
}

/** Reports whether a failed write certainly had no effect. @param {MusterError} error */
function wasRefused(error) {
  if (!error.status) return unsent.has(error) || !error.transient // the latter is a certificate error
  // A proxy may send 503 after it has passed the request on.
  return error.status < 500 || ([503, 507].includes(error.status) && error.message.startsWith('{"error"'))
}

/** @param {{ value?: string, value_base64?: string }} data */
function decodeValue(data) {
  return data.value_base64 ? Buffer.from(data.value_base64, 'base64') : Buffer.from(data.value ?? '')
}

/** @param {string} [ca] @returns {{ only?: string, added: string[] } | undefined} */
function readCA(ca) {
  const path = ca || process.env.MUSTERCTL_CACERT
  if (!path) return undefined
  const pem = readFileSync(path, 'utf8')
  if (ca) return { only: pem, added: [] }

  // Adding keeps the default CAs, which may be the system's, but older versions drop the extra ones.
  const extra = process.env.NODE_EXTRA_CA_CERTS ?? ''
  return { added: existsSync(extra) ? [pem, readFileSync(extra, 'utf8')] : [pem] }
}

/** @param {{ only?: string, added: string[] }} ca */
function loadCA({ only, added }) {
  const secure = tls.createSecureContext({ ca: only })
  for (const pem of added) secure.context.addCACert(pem)
  return secure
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

/** Node fires a timer of over 24 days at once. @param {number} seconds */
const millis = (seconds) => Math.min(seconds * 1000, 2 ** 31 - 1)
/** @param {number} seconds @param {AbortSignal} [signal] */
const sleep = (seconds, signal) => delay(millis(seconds), true, { signal, ref: !isBackground(signal) }).catch(() => false)
/** @param {AbortSignal} [signal] */
const isBackground = (signal) => signal !== undefined && background.has(signal)
/** @param {unknown} error */
const statusOf = (error) => (error instanceof MusterError ? error.status : 0)
/** @param {unknown} error */
const isTransient = (error) => error instanceof MusterError && error.transient
/** Describes an error within the server's limit for a reason. @param {unknown} error */
function summarize(error) {
  const summary = String(error).slice(0, 500)
  return summary.slice(0, new TextEncoder().encodeInto(summary, new Uint8Array(1024)).read)
}

/** Reports whether a member or agent has no room for a watch or a waiting call. @param {unknown} reason */
const isLimit = (reason) => /watcher limit|too many watches/.test(String(reason))
/** @param {string} message */
const warn = (message) => console.warn('muster:', message)
/** @param {string} key */
const encode = (key) => Buffer.from(key).toString('base64')
const quote = encodeURIComponent
const now = () => performance.now() / 1000
/** @param {number} deadline */
const timeLeft = (deadline) => Math.max(deadline - now(), 0)
const pause = () => 0.5 + Math.random()
