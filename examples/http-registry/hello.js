// Registers itself with Muster over HTTP, and looks up the services python-hello and java-hello.
// It needs Node.js 26 or later, and no packages. See docs/reference/http.md.
//
//     node hello.js
const http = require('node:http')
const headers = { 'Muster-Host': require('node:os').hostname() } // so that this host's drain covers the instance
const MUSTER = process.env.MUSTER ?? 'http://127.0.0.1:2379'

async function muster(method, path, body) {
  const answer = await fetch(MUSTER + path, { method, headers, body: body && JSON.stringify(body), signal: AbortSignal.timeout(5000) })
  const json = JSON.parse(await answer.text() || 'null') // some responses have no body
  if (!answer.ok) throw Object.assign(new Error(json.error), { code: answer.status })
  return json
}

// Keeps the instance registered across outages and lost leases.
async function announce(name, registration) {
  let lease
  for (;;) {
    let pause = 1
    try {
      if (lease) await muster('POST', `/v1/leases/${lease.lease}/renew`)
      else lease = await muster('PUT', `/v1/services/${name}`, registration)
      pause = lease.renew_every
    } catch (error) {
      if (error.code === 404) lease = undefined // the registration is gone: register again
      // 409: another program has registered this id. Keep renewing until a 404 shows that it is free.
      console.error('Muster:', error.message, error.cause?.code ?? '')
    }
    await new Promise((resolve) => setTimeout(resolve, pause * 1000))
  }
}

// Returns the addresses of all healthy instances.
async function find(service) {
  const { instances } = await muster('GET', `/v1/services/${service}`)
  return instances.map(({ endpoints: [e] }) => `${e.addr}:${e.port}`)
}

let requests = 0
const server = http.createServer(async (request, response) => {
  requests++
  response.setHeader('Content-Type', 'text/plain')
  if (request.url === '/metrics') return response.end(`hello_requests_total ${requests}\n`) // for Prometheus
  const others = await Promise.all(['python-hello', 'java-hello'].map(find)).catch((error) => error.message)
  response.end(`hello from Node; others are at ${others}\n`)
})
server.listen(0, '127.0.0.1', () => {
  console.log(`hello at http://127.0.0.1:${server.address().port}`)
  announce('node-hello/instances/one', { endpoints: [{ name: 'http', addr: '127.0.0.1', port: server.address().port }], ttl: 15 })
})
