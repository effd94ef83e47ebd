import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { setUp, Tab } from './support/tab.js'

const isChunk = (sent) => sent.url().includes('/chunk-')
const accept = (question) => question.accept()
const family = '👨‍👩‍👧 ❤️ 1️⃣'

async function openEditor(tab, key) {
  await tab.visit('keys', { key, prefix: key })
  await tab.press('Edit')
  await tab.sees('Review')
  await tab.settled()
}

async function save(tab) {
  await tab.press('Review')
  await tab.press('Save')
  await tab.gone('dialog')
}

/** Stores a value, edits it with the keys, saves it, and returns what is stored then. */
async function edited(cluster, tab, key, value, keys) {
  await cluster.put(key, value)
  await openEditor(tab, key)
  await tab.keys(...keys)
  await save(tab)
  return (await cluster.get(key)).text
}

/** Serves a member below the path /ops. */
async function startProxy(t, cluster, refuses) {
  const proxy = createServer((incoming, outgoing) => {
    if (!incoming.url.startsWith('/ops/') || refuses(incoming.url)) return void outgoing.writeHead(404).end()
    const forwarded = request(cluster.url + incoming.url.slice('/ops'.length), { method: incoming.method, headers: incoming.headers })
    forwarded.on('response', (answer) => answer.pipe(outgoing.writeHead(answer.statusCode, answer.headers)))
    forwarded.on('error', () => outgoing.destroy())
    outgoing.on('close', () => forwarded.destroy())
    incoming.pipe(forwarded)
  })
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  t.after(() => proxy.close().closeAllConnections())
  return { url: `http://127.0.0.1:${proxy.address().port}/ops` }
}

test('the editor', async (t) => {
  const { cluster, tab } = await setUp(t, { at: 'keys', flags: ['--console=full'] })

  await t.test('is loaded on demand, shows line numbers and lets Tab leave', async () => {
    await cluster.put('lines', 'a\nb\nc')
    await tab.visit('keys', { key: 'lines' })
    assert(!tab.requests.some(isChunk))
    await openEditor(tab, 'lines')
    assert.equal(tab.requests.filter(isChunk).length, 1)
    assert.deepEqual(await tab.front.locator('.cm-gutterElement:visible').allInnerTexts(), ['1', '2', '3'])
    await tab.keys('Tab')
    assert.equal(await tab.page.evaluate(() => document.activeElement.textContent), 'Text')
    await tab.keys('Shift+Tab', 'Escape')
    await tab.gone('dialog')
  })

  for (const [name, before, keys, after] of [
    [
      'CRLF, a byte order mark, emoji and tabs',
      `\ufeffa\r\n\t${family} `,
      ['x', 'Control+End', 'Enter', 'y'],
      `\ufeffxa\r\n\t${family} \r\n\ty`,
    ],
    ['lone CR', 'a\r b\r', ['ArrowDown', 'Enter'], 'a\r\r b\r'],
    [
      'mixed endings',
      'a\r\nb\nc\rd\r\n\ne\r\n',
      ['ArrowDown', 'End', 'Enter', 'x', 'ArrowDown', 'ArrowDown', 'Delete'],
      'a\r\nb\r\nx\nc\rd\ne\r\n',
    ],
    ['undo and redo', 'a\nb\r\nc\rd\n', ['Control+a', 'x', 'Control+z', 'Control+y', 'Control+z', 'Control+Home', 'y'], 'ya\nb\r\nc\rd\n'],
    ['a line moved down and up', 'a\r\nb\nc\nd\n', ['Alt+ArrowDown', 'Alt+ArrowUp', 'x'], 'xa\r\nb\nc\nd\n'],
    ['a move, undone and redone', 'a\r\nb\nc\n', ['Alt+ArrowDown', 'Control+z', 'Control+y'], 'b\na\r\nc\n'],
    ['a line moved down', 'a\nb\r\nc\nd\n', ['ArrowDown', 'Alt+ArrowDown'], 'a\nc\nb\r\nd\n'],
    ['lines moved up', 'a\rb\r\nc\nd\n', ['ArrowDown', 'Shift+ArrowDown', 'Shift+ArrowDown', 'Alt+ArrowUp'], 'b\r\nc\na\rd\n'],
    ['the last line moved up', 'a\nb\r\nc', ['Control+End', 'Alt+ArrowUp'], 'a\nc\r\nb'],
    ['a line deleted', 'a\nb\r\nc\nd\n', ['ArrowDown', 'Control+Shift+k'], 'a\nc\nd\n'],
    ['a line copied', 'a\nb\r\nc\nd\n', ['ArrowDown', 'Shift+Alt+ArrowDown'], 'a\nb\r\nb\r\nc\nd\n'],
    [
      'line commands, undone',
      'a\r\nb\nc\rd\n',
      ['ArrowDown', 'Alt+ArrowDown', 'Control+Shift+k', 'Control+z', 'Control+z', 'Control+Home', 'x'],
      'xa\r\nb\nc\rd\n',
    ],
    ['cut and paste', 'a\r\nb\nc\rd\n', ['Control+a', 'Control+x', 'x', 'Control+v'], 'xa\r\nb\nc\rd\n'],
    ['a line cut and pasted', 'a\r\nb\nc\n', ['Control+x', 'ArrowDown', 'Control+v'], 'b\na\r\nc\n'],
    ['a line added below', 'a\nb\r\nc\nd\n', ['ArrowDown', 'Control+Enter', 'x'], 'a\nb\r\nx\nc\nd\n'],
    ['a line added below a blank line', 'a\r\n  \r\nb', ['ArrowDown', 'Control+Enter', 'x'], 'a\r\n  \r\n  x\r\nb'],
    ['a line added at the end', '\ta', ['Control+Enter', 'x'], '\ta\n\tx'],
    ['two byte order marks', '\ufeff\ufeffa', ['x'], '\ufeff\ufeffxa'],
    ['invisible characters', 'a\u00a0\u2028\u202e\ufeff\u200b\n', ['x'], 'xa\u00a0\u2028\u202e\ufeff\u200b\n'],
  ]) {
    await t.test(`changes only the edited bytes: ${name}`, async () => assert.equal(await edited(cluster, tab, name, before, keys), after))
  }

  await t.test('saves one byte order mark if pasted text brings another', async () => {
    await tab.page.evaluate(() => navigator.clipboard.writeText('\ufeff[2]'))
    assert.equal(await edited(cluster, tab, 'marked.json', '\ufeff[1]', ['Control+a', 'Control+v']), '\ufeff[2]')
  })

  await t.test('converts to hex and back without a change, and keeps control characters out of text', async () => {
    const value = `\ufeff${family}\r\nb\n`
    await cluster.put('convert', value)
    await openEditor(tab, 'convert')
    await tab.sees(family, tab.page.locator('main'))
    await tab.press('Hex')
    await tab.sees('ef bb bf')
    await tab.press('Text')
    await tab.sees('Byte order mark · Mixed line endings')
    await tab.press('Hex')
    await tab.type('Value', '61 00')
    await tab.press('Text')
    await tab.sees('Edit it as hex or Base64')
    await save(tab)
    assert.equal((await cluster.get('convert')).text, 'a\0')
  })

  await t.test('names the line of a JSON error, goes there, and still saves', async () => {
    await cluster.put('config', '\ufeff{\r\n  "a": 1,\r\n  "b": oops\r\n}')
    await openEditor(tab, 'config')
    await tab.sees('Invalid JSON at line 3, column 8')
    assert.deepEqual(await tab.violations(), [])
    await tab.press('Go to the error')
    await tab.keys('Shift+End', '2')
    await tab.sees('Valid JSON')
    await tab.keys(',')
    await tab.press('Review')
    await tab.sees('Invalid JSON at line 4, column 1')
    await tab.press('Save')
    await tab.gone('dialog')
    assert.equal((await cluster.get('config')).text, '\ufeff{\r\n  "a": 1,\r\n  "b": 2,\r\n}')
  })

  await t.test('says when the review of JSON hides a change of layout', async () => {
    for (const [key, before, after, notes] of [
      ['endings', '{\r\n"a":1\r\n}\r\n', '{"a":2}', 1],
      ['indentation', '{\n "a": 1\n}', '{\n\t"a": 2\n}', 1],
      ['fields', '{\r\n "a": 1\r\n}', '{\n "a": 2,\n "b": "c d"\n}', 0],
    ]) {
      await cluster.put(key, before)
      await openEditor(tab, key)
      await tab.type('Value', after)
      await tab.press('Review')
      await tab.sees('What saving will change')
      assert.equal(await tab.front.getByText('The layout or the line endings also differ').count(), notes, key)
      await tab.press('Save')
      await tab.gone('dialog')
    }
  })

  await t.test('cannot be left while a write waits for the member', async () => {
    async function writeSlowly(verb, leave) {
      const member = cluster.members[0].process
      await tab.settled()
      await tab.tabTo(tab.front.getByRole('button', { name: verb, exact: true }))
      member.kill('SIGSTOP')
      try {
        await tab.keys('Enter')
        const button = tab.front.getByRole('button', { name: leave, disabled: true })
        await tab.tabTo(button)
        await tab.keys('Enter', 'Escape', 'Escape')
        assert.equal(await button.count(), 1)
      } finally {
        member.kill('SIGCONT')
      }
      await tab.gone('dialog')
    }
    tab.page.on('dialog', accept)
    await cluster.put('slow', 'a')
    await openEditor(tab, 'slow')
    await tab.keys('x')
    await tab.press('Review')
    await writeSlowly('Save', 'Back')
    assert.equal((await cluster.get('slow')).text, 'xa')
    await tab.sees('xa')
    await tab.press('Delete')
    await writeSlowly('Delete', 'Cancel')
    tab.page.off('dialog', accept)
  })

  await t.test('accepts text from an input method in place of a selection', async () => {
    await cluster.put('greeting.json', '{\r\n"a": "hello"\r\n}')
    await openEditor(tab, 'greeting.json')
    await tab.keys('ArrowDown', 'Shift+End')
    const devTools = await tab.page.context().newCDPSession(tab.page)
    await devTools.send('Input.imeSetComposition', { text: 'ni', selectionStart: 2, selectionEnd: 2 })
    await devTools.send('Input.insertText', { text: '你好' })
    await save(tab)
    assert.equal((await cluster.get('greeting.json')).text, '{\r\n你好\r\n}')
  })

  await t.test('checks the YAML of a new key', async () => {
    await tab.press('New key')
    await tab.type('Key', 'new.yaml')
    await tab.type('Value', 'a: 1\nb: 2\na: 3\n')
    await tab.sees('Invalid YAML at line 3')
    await tab.type('Value', 'a: &x !Ref b\nc: !If [*x, !Sub {d: 1}]\n<<: {e: 1}\n---\n? [f]\n: !!binary aGk=\n')
    await tab.sees('Valid YAML', tab.front.locator('.syntax-check:not(:has(.notice))'))
    const unindented = 'a: [\n  1,\n]\nb:\n  - c: {\n"d": [\n2]\n}\n    e: "f\ng"\n'
    await tab.type('Value', `${unindented}h: [\n1,,\n]\n`)
    await tab.sees('Invalid YAML at line 12, column 3')
    await tab.type('Value', unindented)
    await tab.sees('Valid YAML', tab.front.locator('.syntax-check:not(:has(.notice))'))
    await tab.type('Value', 'a:\n  b: 1\n\tc: 2\n')
    await tab.sees('Invalid YAML at line 3')
    await save(tab)
  })

  await t.test('finds and edits a line in a value of 1 MB', async () => {
    const value = JSON.stringify(
      Array.from({ length: 50_000 }, (_, i) => `item number ${i}`),
      null,
      1,
    ).replaceAll('\n', '\r\n')
    await cluster.put('large', value)
    await openEditor(tab, 'large')
    assert((await tab.front.locator('.cm-line').count()) < 500, 'only the lines near the view are rendered')
    await tab.keys('Control+f', ...'45678', 'Enter', 'Escape', '"')
    await tab.sees('Invalid JSON at line 45680')
    await save(tab)
    assert((await cluster.get('large')).text === value.replace('45678', '"'))
  })

  await t.test('loads below the path of a proxy', async (sub) => {
    const proxied = await Tab.open(await startProxy(sub, cluster, () => false))
    await openEditor(proxied, 'config')
    await proxied.sees('Invalid JSON')
    await proxied.close()
  })

  await t.test('is replaced by a plain field if the member no longer has its file', async (sub) => {
    const old = await Tab.open(await startProxy(sub, cluster, (url) => url.includes('/chunk-')))
    const keys = ['Control+Home', 'End', 'Delete', 'Control+End', 'Enter', 'x']
    assert.equal(await edited(cluster, old, 'plain', '\ufeffa\r\n\nb\r\nc\r', keys), '\ufeffa\nb\r\nc\r\r\nx')
    await openEditor(old, 'plain')
    await old.sees('The editor did not load')
    await old.close()
  })
})

test('an unsaved edit', async (t) => {
  const { cluster, tab } = await setUp(t, { at: 'keys' })
  const questions = []
  let agree = false
  tab.page.on('dialog', (question) => {
    questions.push(question.type())
    return agree ? question.accept() : question.dismiss()
  })

  /** Does something that makes the browser ask a question, and waits for the question. */
  async function asks(type, action) {
    questions.length = 0
    await action()
    await until(() => questions.length)
    assert.deepEqual(questions, [type])
  }
  const escape = () => tab.keys('Escape')

  await t.test('is guarded after a binary value has become text', async () => {
    await cluster.put('binary', Buffer.from([0x68, 0x69, 0xff]))
    await openEditor(tab, 'binary')
    await tab.type('Value', '68 69')
    await tab.press('Text')
    await asks('beforeunload', () => tab.page.evaluate(() => void setTimeout(() => location.reload())))
    agree = true
    await asks('confirm', () => tab.press('Cancel'))
    agree = false
    await tab.gone('dialog')
  })

  await t.test('survives repeated Escapes, and a close by the browser', async () => {
    await cluster.put('draft', 'old')
    await openEditor(tab, 'draft')
    await tab.type('Value', 'new')
    for (let i = 0; i < 3; i++) await asks('confirm', escape)
    await tab.front.evaluate((dialog) => dialog.close())
    await tab.sees('new', tab.page.locator('dialog[open]'))
  })

  await t.test('survives the enabling of authentication, and Escapes in the login dialog', async () => {
    await cluster.turnUsersOn()
    await tab.sees('Log in to continue.')
    for (let i = 0; i < 3; i++) await asks('beforeunload', escape)
    await tab.logIn('root')
    await save(tab)
    assert.equal((await cluster.get('draft')).text, 'new')
  })
})
