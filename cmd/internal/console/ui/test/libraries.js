import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { test } from 'node:test'

const manifest = 'third_party/libraries.json'

test('the copied libraries and their licences are the published ones', () => {
  const listed = new Set([manifest])
  for (const { package: name, folder, modules } of JSON.parse(readFileSync(manifest))) {
    for (const file of [...Object.values(modules), 'LICENSE']) {
      const paths = [join('node_modules', name, file), join('third_party', folder, basename(file))]
      assert(readFileSync(paths[0]).equals(readFileSync(paths[1])), `run: cp ${paths.join(' ')}`)
      listed.add(paths[1])
    }
  }
  for (const entry of readdirSync('third_party', { recursive: true, withFileTypes: true })) {
    const path = join(entry.parentPath, entry.name)
    assert(entry.isDirectory() || listed.has(path), `list ${path} in ${manifest}, or remove it`)
  }
})
