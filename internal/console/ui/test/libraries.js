import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'

const origins = {
  'preact/preact.mjs': 'preact/dist/preact.mjs',
  'preact/hooks.mjs': 'preact/hooks/dist/hooks.mjs',
  'preact/jsxRuntime.mjs': 'preact/jsx-runtime/dist/jsxRuntime.mjs',
  'signals/signals.mjs': '@preact/signals/dist/signals.mjs',
  'signals/signals-core.mjs': '@preact/signals-core/dist/signals-core.mjs',
}

test('the copied libraries are the published ones', () => {
  for (const [copy, origin] of Object.entries(origins)) {
    const paths = [`node_modules/${origin}`, `third_party/${copy}`]
    assert(readFileSync(paths[0]).equals(readFileSync(paths[1])), `run: cp ${paths.join(' ')}`)
  }
})
