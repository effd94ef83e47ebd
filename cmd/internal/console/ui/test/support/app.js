// An application for tests to fork. It listens on the port in its argument, and fails its health check with the last message from
// its parent, unless that message is empty.
import { createServer } from 'node:http'

let failure = ''
process.on('message', (message) => (failure = message))
process.on('disconnect', () => process.exit())
createServer((_, response) => response.writeHead(failure ? 503 : 200).end(failure || 'ok')).listen(process.argv[2], '127.0.0.1', () =>
  process.send('listening'),
)
