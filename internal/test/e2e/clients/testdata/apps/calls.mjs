// The program of connections_linux_test.go. It reads lines of CALL COUNT from a port, and confirms each.
import { connect } from 'node:net'
import { createInterface } from 'node:readline'
import { Client } from '../../../../../../sdk/node/muster.mjs'

const client = new Client()

async function work() {
  const worker = new Client()
  await worker.put('jobs', 'x')
  await worker.work('jobs', () => worker.stop())
}

/** @type {Record<string, () => Promise<unknown>>} */
const calls = {
  put: () => client.put('mail', 'x'),
  publish: () => client.publish('news', 'x'),
  lookup: () => client.lookup('web'),
  write: () => client.request('POST', '/v3/kv/put', { body: { key: 'aw==', value: 'dg==' } }),
  grant: () => client.request('POST', '/v3/lease/grant', { body: { TTL: 600 } }),
  lock: () => client.lock('lock', () => {}),
  work,
  burst: () => Promise.all(Array.from({ length: 40 }, () => client.put('mail', 'x'))),
}
const control = connect(Number(process.argv[2]), '127.0.0.1')
for await (const line of createInterface(control)) {
  const [name, count] = line.split(' ')
  for (let i = 0; i < Number(count); i++) await calls[name]()
  control.write('\n')
}
