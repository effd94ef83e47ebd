// Usage: workers.mjs KEY. Disconnects a cluster's worker that reads a setting, and prints how it ends.
// The worker has other work until the value is 2.
import cluster from 'node:cluster'
import { Client } from '../../../../../../sdk/node/muster.mjs'

if (cluster.isPrimary) {
  const worker = cluster.fork()
  worker.on('message', () => worker.disconnect())
  worker.on('disconnect', () => console.log('disconnected'))
  worker.on('exit', (status) => console.log(`status ${status}`))
} else {
  const work = setInterval(() => {}, 1000)
  await new Client().config(process.argv[2], (data) => String(data) === '2' && clearInterval(work))
  process.send?.('ready')
}
