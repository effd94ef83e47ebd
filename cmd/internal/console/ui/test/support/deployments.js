// Deployments that go well. Each function starts the old version and returns a function that replaces it. That function calls
// observe in every intermediate state, and stays in the state until observe returns.
import { mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { until } from './cluster.js'

async function startInstances(fleet, service) {
  const start = async (id) => {
    const app = await fleet.startApp()
    const agent = await fleet.startAgent(`host-${id}`, { services: [app.service(service, id)] })
    await fleet.reaches(service, id, 'PASSING')
    return { id, app, agent }
  }
  return Promise.all([start(`${service}-1`), start(`${service}-2`)])
}

/** An operator drains each instance and restarts its application. The agent keeps running, so its check fails meanwhile. */
export async function restartApplications(fleet) {
  const instances = await startInstances(fleet, 'api')
  const health = async (id) => (await fleet.cluster.get(`/muster/v1/health/default/api/${id}`))?.text ?? ''
  return async (observe) => {
    for (const { id, app } of instances) {
      await fleet.cluster.ctl('service', 'drain', `api/${id}`)
      await app.stop()
      await until(async () => /critical/i.test(await health(id)))
      await observe()
      await app.start()
      await until(async () => !/critical/i.test(await health(id)))
      await fleet.cluster.ctl('service', 'resume', `api/${id}`)
      await fleet.reaches('api', id, 'PASSING')
    }
  }
}

/** Each host is drained and shut down. Its agent returns before its application does. */
export async function restartHosts(fleet) {
  const instances = await startInstances(fleet, 'web')
  return async (observe) => {
    for (const { id, app, agent } of instances) {
      await agent.drain()
      await app.stop()
      await observe()
      await agent.stop('SIGTERM')
      await fleet.reaches('web', id, undefined)
      await observe()
      await agent.start()
      await fleet.reaches('web', id, 'STARTING')
      await observe()
      await app.start()
      await fleet.reaches('web', id, 'PASSING')
    }
  }
}

/** A service's only pod leaves while a pod with another name arrives. */
export async function replacePod(fleet) {
  async function startSidecar(pod, app) {
    const file = join(mkdtempSync(join(fleet.folder, 'pod-')), 'annotations')
    writeFileSync(file, `muster.name="feed"\nmuster.port="${app.port}"\nmuster.check.http="/"\nmuster.check.interval="1s"\n`)
    return fleet.startAgent(pod, { 'kubernetes-annotations': file }, { POD_NAME: pod, POD_NAMESPACE: 'shop', POD_IP: '127.0.0.1' })
  }
  const [oldApp, newApp] = await Promise.all([fleet.startApp(), fleet.newApp()])
  const sidecar = await startSidecar('feed-old', oldApp)
  await fleet.reaches('feed', 'feed-old-shop', 'PASSING')
  return async (observe) => {
    await Promise.all([sidecar.drain(), startSidecar('feed-new', newApp)])
    await fleet.reaches('feed', 'feed-new-shop', 'STARTING')
    await observe()
    await oldApp.stop()
    await sidecar.stop('SIGTERM')
    await fleet.reaches('feed', 'feed-old-shop', undefined)
    await observe()
    await newApp.start()
    await fleet.reaches('feed', 'feed-new-shop', 'PASSING')
  }
}
