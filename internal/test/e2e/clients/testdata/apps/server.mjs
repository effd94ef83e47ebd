// Usage: server.mjs ID PORT lease|check. Serves HTTP as an instance of web, and handles no signal.
import { createServer } from 'node:http'
import { Client } from '../../../../../../sdk/node/muster.mjs'

const [instance, port, mode] = process.argv.slice(2)
createServer((_, response) => response.end('hello')).listen(Number(port), '127.0.0.1')
await new Client().register('web', instance, '127.0.0.1', Number(port), { check: mode === 'check', ttl: 300 })
console.log('serving')
