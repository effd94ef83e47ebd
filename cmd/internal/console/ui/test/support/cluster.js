// Real members and clients, on free ports of the loopback interface.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'

export const bin = resolve(import.meta.dirname, '../../../../../../bin')
export const patience = 60_000
export const password = 'correct horse'
export const base64 = (bytes) => Buffer.from(bytes).toString('base64')

const muster = process.env.MUSTER_E2E_BINARY ?? join(bin, 'muster')
const folder = mkdtempSync(join(tmpdir(), 'muster-console-'))
const passwordFile = join(folder, 'password')
writeFileSync(passwordFile, password)
const clusters = []

process.on('exit', () => {
  clusters.forEach((cluster) => cluster.stop())
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 })
})
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))

/** Looks again until a condition holds, and returns its value. */
export async function until(condition) {
  for (const end = Date.now() + patience; Date.now() < end; await sleep(25)) {
    const value = await condition()
    if (value) return value
  }
  throw new Error(`never true: ${condition}`)
}

/**
 * Ports below those of outgoing connections, and below those of internal/base/freeport: the Go tests run at the same time, and a port
 * that they have reserved looks free until their server starts.
 */
let nextPort = 13_000 + Math.floor(Math.random() * 5_000)

export async function freeAddress() {
  const port = nextPort++
  const server = createServer().listen(port, '127.0.0.1')
  const free = await once(server, 'listening').catch(() => false)
  await new Promise((closed) => server.close(closed))
  return free ? `127.0.0.1:${port}` : freeAddress()
}

export class Cluster {
  members = []
  #children = []
  #token = ''

  static async start({ size = 1, name = 'm', flags = [] } = {}) {
    const cluster = new Cluster()
    clusters.push(cluster)
    for (let i = 1; i <= size; i++) {
      cluster.members.push({
        name: name + i,
        url: `http://${await freeAddress()}`,
        peer: `http://${await freeAddress()}`,
        dns: await freeAddress(),
        data: mkdtempSync(join(folder, 'data-')),
        flags,
      })
    }
    await Promise.all(cluster.members.map((member) => cluster.startMember(member)))
    return cluster
  }

  get url() {
    return this.members[0].url
  }

  async startMember(member) {
    const settings = {
      name: member.name,
      'data-dir': member.data,
      'listen-client-urls': member.url,
      'advertise-client-urls': member.url,
      'listen-peer-urls': member.peer,
      'initial-advertise-peer-urls': member.peer,
      'initial-cluster': this.members.map(({ name, peer }) => `${name}=${peer}`).join(),
      'dns-listen': member.dns,
      'bcrypt-cost': 4,
    }
    const child = this.spawn('server', ...Object.entries(settings).map(([name, value]) => `--${name}=${value}`), ...member.flags)
    member.process = child
    await until(() => {
      if (child.exitCode !== null) throw new Error(child.output)
      return child.output.includes('ready to serve client requests')
    })
  }

  /** Runs muster until the cluster stops. */
  spawn(...args) {
    const child = spawn(muster, args, { stdio: ['ignore', 'pipe', 'pipe'] })
    child.output = ''
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (child.output += text))
    this.#children.push(child)
    return child
  }

  get #access() {
    return [`--endpoints=${this.url}`, ...(this.#token ? [`--user=root:${password}`] : [])]
  }

  async ctl(...args) {
    return (await promisify(execFile)(muster, ['ctl', ...this.#access, '--command-timeout=60s', '--dial-timeout=60s', ...args])).stdout
  }

  ctlInBackground(...args) {
    return this.spawn('ctl', ...this.#access, '--dial-timeout=60s', ...args)
  }

  /** Calls the HTTP API, as root once users are on. */
  async call(path, body, method = body ? 'POST' : 'GET') {
    const answer = await fetch(this.url + path, { method, body: JSON.stringify(body), headers: { Authorization: this.#token } })
    const text = await answer.text()
    if (!answer.ok) throw new Error(`${method} ${path}: ${text}`)
    return JSON.parse(text || '{}')
  }

  async put(key, value, lease) {
    return Number((await this.call('/v3/kv/put', { key: base64(key), value: base64(value), lease })).header.revision)
  }

  async get(key) {
    const [kv] = (await this.call('/v3/kv/range', { key: base64(key) })).kvs ?? []
    return kv && { ...kv, text: Buffer.from(kv.value ?? '', 'base64').toString() }
  }

  async lease(TTL = 3600) {
    return (await this.call('/v3/lease/grant', { TTL })).ID
  }

  register(service, id, { addr = '192.0.2.1', ...more } = {}) {
    const registration = { endpoints: [{ name: 'http', addr, port: 8080 }], ...(more.lease ? {} : { ttl: 3600 }), ...more }
    return this.call(`/v1/services/${service}/instances/${id}`, registration, 'PUT')
  }

  /** Runs an agent until its host is up. Each service is an entry of the list `services` in an agent's configuration. */
  async startAgent(node, services = [], addr = '127.0.0.1', ...more) {
    const login = this.#token ? ['--user=root', `--password-file=${passwordFile}`] : []
    const host = [`--node-name=${node}`, `--node-addr=${addr}`, `--data-dir=${this.directory()}`]
    const flags = [...login, ...host, '--lease-ttl=2m', ...services.map((service) => `--service=${JSON.stringify(service)}`)]
    const agent = this.spawn('agent', `--endpoints=${this.url}`, ...flags, ...more)
    await until(async () => {
      if (agent.exitCode !== null) throw new Error(agent.output)
      const found = (await this.call(`/v1/inspect/host?name=${node}`).catch(() => ({}))).host
      return found?.recorded && found.state === 'up' && found.instances === services.length && found.services.length === services.length
    })
    return agent
  }

  /** Returns a new directory that is deleted when the tests end. */
  directory() {
    return mkdtempSync(join(folder, 'dir-'))
  }

  /** Kills an agent and ends its lease, so that a test need not wait for the lease to expire. */
  async loseHost(node, agent) {
    agent.kill('SIGKILL')
    await once(agent, 'exit')
    await this.call('/v3/lease/revoke', { ID: JSON.parse((await this.get(`/muster/hosts/${node}`)).text).lease })
  }

  /** Runs a registrar whose check passes and then fails with this output. */
  async registerFailing(service, id, output, ...flags) {
    const api = await freeAddress()
    const login = this.#token ? ['--user=root', `--password-file=${passwordFile}`] : []
    const instance = [`--name=${service}`, `--id=${id}`, '--addr=192.0.2.12', '--port=http=8080', '--node=h2', '--check=ttl:1h', '--ttl=2m']
    this.spawn('registrar', 'run', `--endpoints=${this.url}`, `--api-http=${api}`, ...login, ...instance, ...flags)
    const status = async () => (await this.call(`/v1/services/${service}/instances/${id}`).catch(() => ({}))).status
    const report = (verdict, body) =>
      until(() =>
        fetch(`http://${api}/v1/${verdict}/ttl`, { method: 'PUT', body }).then(
          ({ ok }) => ok,
          () => false,
        ),
      )
    await report('pass', '')
    await until(async () => (await status()) === 'PASSING')
    await report('fail', output)
    await until(async () => (await status()) === 'CRITICAL')
  }

  /** Adds a user with a role that may read and write one folder. */
  async addUser(name, role, folder) {
    await this.call('/v3/auth/user/add', { name, password })
    await this.call('/v3/auth/role/add', { name: role })
    await this.call('/v3/auth/user/grant', { user: name, role })
    const perm = folder && { permType: 'READWRITE', key: base64(folder), range_end: base64(folder.replace(/\/$/, '0')) }
    if (perm) await this.call('/v3/auth/role/grant', { name: role, perm })
  }

  async turnUsersOn() {
    await this.addUser('root', 'root')
    await this.call('/v3/auth/enable', {})
    this.#token = (await this.call('/v3/auth/authenticate', { name: 'root', password })).token
  }

  stop() {
    this.#children.forEach((child) => child.kill('SIGKILL'))
  }
}
