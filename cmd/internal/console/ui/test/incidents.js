import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster } from './support/cluster.js'
import * as deployments from './support/deployments.js'
import * as failures from './support/failures.js'
import { Fleet } from './support/fleet.js'
import { entry, problemsOf } from './support/incident.js'
import { Tab } from './support/tab.js'

/** The front page must name a problem within this many milliseconds after the cluster knows of it. */
const deadline = 5000

/** Runs in the page: records every entry that appears, however briefly, with the time. A reload would lose the record. */
function recordEntries() {
  let shown = new Set()
  window.appearances = []
  function record() {
    const items = [...document.querySelectorAll('[data-problem]')]
    for (const item of items)
      if (!shown.has(item.dataset.problem)) window.appearances.push({ ...item.dataset, text: item.innerText, time: Date.now() })
    shown = new Set(items.map((item) => item.dataset.problem))
  }
  record()
  new MutationObserver(record).observe(document.body, { subtree: true, childList: true, attributeFilter: ['data-problem'] })
}

/** Reports whether a problem, or an entry on the page, is the one that an incident should raise. */
const raises = ({ kind, subject }, problem) =>
  problem.kind === kind && Object.entries(subject).every(([name, value]) => problem[name] === value)

/** Until the lease of a dead host or registrar expires, it is not lost, and its services are listed as silent. */
const isSilent = ({ kind, text }) =>
  (kind === 'service_degraded' && text.includes('does not hear from these hosts: rack7')) ||
  text.includes('The state of the service report is unknown')

test('incidents with real processes', async (t) => {
  // A busy machine's disk is slow, which the members would rightly list as a further problem.
  const cluster = await Cluster.start({ size: 3, flags: ['--unsafe-no-fsync'] })
  const fleet = new Fleet(cluster, mkdtempSync(join(tmpdir(), 'muster-fleet-')))
  t.after(() => {
    fleet.stop()
    cluster.stop()
    rmSync(fleet.folder, { recursive: true, force: true, maxRetries: 5 })
  })
  await cluster.ctl('dc', 'name', 'us')

  // A link takes 45 s to become stale, so it stops first, and everything else happens meanwhile.
  const staleLink = { name: 'a link stops', ...(await failures.stoppedLink(fleet, t)) }
  const tab = await Tab.open(cluster)
  t.after(() => tab.close())
  await tab.page.locator('[data-problems=well]').waitFor()
  await tab.page.evaluate(recordEntries)
  await staleLink.fail()

  const appearances = () => tab.page.evaluate(() => window.appearances)

  /** Waits until the page has received a list that it requested after this call. */
  async function observe() {
    const request = await tab.page.waitForRequest(/\/v1\/inspect\/problems/)
    assert.equal((await request.response()).status(), 200)
  }

  async function isNamed(subtest, incident) {
    const known = await incident.known()
    const item = entry(tab, incident.kind, incident.subject)
    await item.waitFor()
    const delay = (await appearances()).find((appeared) => raises(incident, appeared)).time - known
    subtest.diagnostic(`named after ${delay} ms`)
    assert(delay <= deadline, `the front page took ${delay} ms`)
    assert.match(await item.getByRole('heading').innerText(), incident.names)
    await tab.sees(incident.cause, item.locator('[data-field=cause]'))
    assert.equal(await item.locator('[data-field=since] time').count(), 1)
    assert.notEqual(await item.locator('[data-field=remedy]').innerText(), '')
  }

  async function clears(incident) {
    await incident.repair()
    await entry(tab, incident.kind, incident.subject).waitFor({ state: 'detached' })
  }

  const stages = {
    'a check fails': failures.failingCheck,
    'an application crashes': failures.crashedApplication,
    'one of two instances fails': failures.oneFailingInstance,
    "a service's only registrar is killed": failures.killedRegistrar,
    'a service fails over': failures.failover,
    'a host with three services dies': failures.killedHost,
    'an agent gets an invalid service file': failures.invalidServiceFile,
    'a queue consumer fails': failures.failingConsumer,
    'a subscriber keeps failing': failures.failingSubscriber,
    'a prefix reaches its quota': failures.fullQuota,
    'a member is killed': failures.killedMember,
  }
  const rollouts = await Promise.all(Object.values(deployments).map((prepare) => prepare(fleet)))
  const incidents = await Promise.all(Object.entries(stages).map(async ([name, prepare]) => ({ name, ...(await prepare(fleet, t)) })))

  await t.test('rolling deployments raise no problem', async () => {
    // The page asks once a second, so the test also asks by itself, much more often.
    const listed = new Map()
    const earlier = (await appearances()).length
    const done = Promise.all(rollouts.map((roll) => roll(observe)))
      .then(observe)
      .then(() => true)
    do for (const problem of await problemsOf(cluster)) listed.set(problem.id, problem)
    while (!(await Promise.race([done, sleep(25)])))
    const raised = [...listed.values(), ...(await appearances()).slice(earlier)].filter((problem) => !raises(staleLink, problem))
    assert.deepEqual(raised, [])
  })

  const beforeIncidents = (await appearances()).length

  await t.test('the front page names each incident and its cause', { concurrency: true }, (group) =>
    Promise.all(
      incidents.map((incident) =>
        group.test(incident.name, async (subtest) => {
          await incident.fail()
          await isNamed(subtest, incident)
        }),
      ),
    ),
  )

  await t.test('the details are one click away', async (subtest) => {
    const other = await Tab.open(cluster)
    subtest.after(() => other.close())
    for (const { kind, subject, details, cause, body } of incidents.filter((incident) => incident.details)) {
      await other.visit('overview')
      await entry(other, kind, subject).getByRole('link', { name: details, exact: true }).press('Enter')
      await other.gone('[data-problems]')
      await other.sees(body ?? cause)
    }
  })

  const beforeRepairs = (await appearances()).length
  // Once the lost host is back, its services stay listed as down until their checks pass.
  const isStarting = ({ kind, node }, i) => i >= beforeRepairs && kind === 'service_down' && node === 'rack7'

  await t.test('each entry clears after the repair', () => Promise.all(incidents.map(clears)))

  await t.test('a link stops, and starts again', async (subtest) => {
    await isNamed(subtest, staleLink)
    await clears(staleLink)
    await tab.page.locator('[data-problems=well]').waitFor()
  })

  await t.test('each incident, including the lost host, was one entry from its start to its repair', async () => {
    const all = [staleLink, ...incidents]
    const shown = (await appearances()).filter((seen, i) => (i >= beforeIncidents && !isStarting(seen, i)) || raises(staleLink, seen))
    const names = shown
      .filter((seen) => !isSilent(seen))
      .map((appeared) => all.find((incident) => raises(incident, appeared))?.name ?? appeared.text)
    assert.deepEqual(names.toSorted(), all.map(({ name }) => name).toSorted())
  })
})
