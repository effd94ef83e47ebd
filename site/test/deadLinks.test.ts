import assert from 'node:assert/strict'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { findDeadLinks } from '../src/deadLinks.ts'
import { base, sources } from '../src/paths.ts'

test('the check reports dead links and anchors, and no others', (t) => {
  const site = mkdtempSync(join(tmpdir(), 'site-'))
  t.after(() => rmSync(site, { recursive: true }))
  writeFileSync(join(site, 'guide.html'), '<h2 id="locks">Locks</h2>')

  for (const [link, fault] of [
    [base, ''],
    ['guide.html#locks', ''],
    ['https://example.com/#elsewhere', ''],
    [`${sources}CONTRIBUTING.md#commits`, ''],
    ['gone.html', 'no such file'],
    ['guide.html#queues', 'no such anchor'],
    ['#locks', 'no such anchor'],
    [`${sources}GONE.md`, 'no such file'],
    [`${sources}CONTRIBUTING.md#gone`, 'no such anchor'],
  ]) {
    writeFileSync(join(site, 'index.html'), `<a href="${link}">link</a>`)
    assert.deepEqual(findDeadLinks(site), fault ? [`index.html: ${link}: ${fault}`] : [])
  }
})
