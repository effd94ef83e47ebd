// Applications and agents that a test can stop and start again. Each is a process of its own.
import { fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { bin, freeAddress, until } from './cluster.js'

/** Sends a signal to a process and waits for its exit. */
export async function end(child, signal = 'SIGKILL') {
  if (child.exitCode === null && child.signalCode === null) await Promise.all([once(child, 'exit'), child.kill(signal)])
}

/** An HTTP application with a health endpoint. It keeps its port across restarts. */
class App {
  constructor(port) {
    this.port = port
  }

  async start() {
    this.process = fork(new URL('app.js', import.meta.url), [this.port], { execArgv: [] })
    await once(this.process, 'message')
  }

  stop() {
    return end(this.process)
  }

  /** Makes the health endpoint fail with this response body, or pass if the body is empty. */
  fail(body) {
    this.process.send(body)
  }

  /** Returns an entry for the list `services` in an agent's configuration. */
  service(name, id) {
    return { name, id, ports: { http: this.port }, checks: [{ http: '/', interval: '1s', fall: 2, rise: 1, hide_body: false }] }
  }
}

/** A host's agent. It keeps its configuration and its data directory across restarts. */
class Agent {
  constructor(cluster, folder, name, settings, env) {
    Object.assign(this, { cluster, name, env, config: join(folder, 'agent.yaml'), servicesDir: join(folder, 'conf.d') })
    mkdirSync(this.servicesDir)
    const common = { endpoints: [cluster.url], 'data-dir': join(folder, 'data'), 'services-dir': this.servicesDir, 'lease-ttl': '2m' }
    writeFileSync(this.config, JSON.stringify({ ...common, node: { name, addr: '127.0.0.1' }, drain: { delay: '100ms' }, ...settings }))
  }

  #muster(...args) {
    const child = spawn(join(bin, 'muster'), [...args, `--config=${this.config}`], { env: { ...process.env, ...this.env } })
    child.output = ''
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (child.output += text))
    return child
  }

  /** Returns the host's record as it is stored. */
  async record() {
    return JSON.parse((await this.cluster.get(`/muster/hosts/${this.name}`))?.text ?? '{}')
  }

  async start() {
    const before = (await this.record()).process
    this.process = this.#muster('agent')
    await until(async () => {
      if (this.process.exitCode !== null) throw new Error(this.process.output)
      return (await this.record()).process !== before
    })
  }

  async drain() {
    const command = this.#muster('agent', 'drain', '--wait')
    const [code] = await once(command, 'close')
    if (code !== 0) throw new Error(command.output)
  }

  stop(signal) {
    return end(this.process, signal)
  }
}

/** Creates the applications and agents of one cluster, with their files in the given folder. */
export class Fleet {
  #programs = []

  constructor(cluster, folder) {
    Object.assign(this, { cluster, folder })
    process.on('exit', () => this.stop())
  }

  /** Returns an application that has not been started. */
  async newApp() {
    const app = new App(Number((await freeAddress()).split(':')[1]))
    this.#programs.push(app)
    return app
  }

  async startApp() {
    const app = await this.newApp()
    await app.start()
    return app
  }

  async startAgent(name, settings, env) {
    const agent = new Agent(this.cluster, mkdtempSync(join(this.folder, 'host-')), name, settings, env)
    this.#programs.push(agent)
    await agent.start()
    return agent
  }

  /** Returns an instance's status in the registry, or undefined if it is not registered. */
  async status(service, id) {
    const response = await fetch(`${this.cluster.url}/v1/services/${service}/instances/${id}`)
    const text = await response.text()
    if (!response.ok && response.status !== 404) throw new Error(text)
    return response.ok ? JSON.parse(text).status : undefined
  }

  reaches(service, id, status) {
    return until(async () => (await this.status(service, id)) === status)
  }

  stop() {
    this.#programs.forEach((program) => program.process?.kill('SIGKILL'))
  }
}
